// lowdb with a JSON file, which it writes through steno.
const { load, main } = require('../shared/pairs');

main('whole', async (directory) => {
  const db = await (await load('lowdb/node')).JSONFilePreset(`${directory}/db.json`, {});
  return { get: (key) => db.data[key], put: (key, value) => db.update((data) => (data[key] = value)) };
});
