// write-file-atomic, with its defaults.
const { files, main } = require('../shared/pairs');

main('whole', files(require('write-file-atomic')));
