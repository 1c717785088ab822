// atomically, with its defaults.
const { files, load, main } = require('../shared/pairs');

load('atomically').then(({ writeFile }) => main('whole', files(writeFile)));
