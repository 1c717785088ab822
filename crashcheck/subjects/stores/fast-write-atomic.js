// fast-write-atomic, which has no options.
const { files, main } = require('../shared/pairs');

main('whole', files(require('fast-write-atomic').promise));
