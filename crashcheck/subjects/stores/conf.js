// conf, with its defaults.
const { load, main } = require('../shared/pairs');

main('whole', async (cwd) => {
  const conf = new (await load('conf')).default({ cwd });
  return { get: (key) => conf.get(key), put: (key, value) => conf.set(key, value) };
});
