// node-localstorage, with its defaults.
const { main } = require('../shared/pairs');

main('whole', (directory) => {
  // The module keeps one instance for each directory: load it anew, as a new process would.
  delete require.cache[require.resolve('node-localstorage')];
  const storage = new (require('node-localstorage').LocalStorage)(directory);
  return { get: (key) => storage.getItem(key), put: (key, value) => storage.setItem(key, value) };
});
