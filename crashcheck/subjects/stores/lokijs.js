// LokiJS with its default adapter: each put is saved.
const { main } = require('../shared/pairs');
const { promisify } = require('util');
const Loki = require('lokijs');

main('whole', async (directory) => {
  const db = new Loki(`${directory}/db.json`);
  await promisify(db.loadDatabase).call(db, {});
  const pairs = db.addCollection('pairs');
  const put = (key, value) => {
    pairs.findAndRemove({ key });
    pairs.insert({ key, value });
    return promisify(db.saveDatabase).call(db);
  };
  return { get: (key) => pairs.findOne({ key })?.value, put };
});
