// node-persist, without its timers. There is one writer, so no queue is needed.
const { main } = require('../shared/pairs');

main('whole', async (dir) => {
  const storage = require('node-persist').create({ dir, expiredInterval: false, writeQueue: false });
  await storage.init();
  storage.stopWriteQueueInterval();
  return { get: (key) => storage.getItem(key), put: (key, value) => storage.setItem(key, value) };
});
