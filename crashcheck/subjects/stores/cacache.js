// cacache, npm's cache. To say that an entry is missing or damaged is a miss.
const { main } = require('../shared/pairs');
const cacache = require('cacache');

function miss(error) {
  if (!['ENOENT', 'EINTEGRITY', 'EBADSIZE'].includes(error.code)) throw error;
}

main('cache', (directory) => ({
  get: (key) => cacache.get(directory, key).then(({ data }) => String(data), miss),
  put: (key, value) => cacache.put(directory, key, value),
}));
