// What pairs.py is for Python. A store is a function of a directory that gives `get` and `put`, for strings.
'use strict';
const assert = require('assert');
const fs = require('fs');
const readline = require('readline');

const OLD = [['a', '1'.repeat(700)], ['b', '2'.repeat(700)]];
const NEW = [['c', '3'.repeat(700)], ['b', '4'.repeat(5000)], ['c', '5'.repeat(20)]];
const VERSIONS = [0, 1, 2, 3].map((count) => new Map([...OLD, ...NEW.slice(0, count)]));

async function check(asked, open, { dir }) {
  const allowed = { whole: VERSIONS, cache: [...VERSIONS, new Map()] };
  const { get, put } = await open(dir);
  for (const key of VERSIONS.at(-1).keys()) {
    const value = (await get(key)) ?? undefined;
    const what = value === undefined ? 'is gone' : 'has a wrong value';
    assert(allowed[asked].some((version) => version.get(key) === value), `${key} ${what}`);
  }
  await put('d', '6');
  assert((await get('d')) === '6', 'it takes no put after the crash');
}

// Does what the arguments say; `asked` is 'whole' or 'cache'. The checker is one for `--persistent`.
exports.main = async (asked, open) => {
  const [, , verb, directory] = process.argv;
  if (verb === 'check') {
    assert(process.argv.includes('--persistent'), 'give --persistent, to crashcheck and to this checker');
    const reason = (error) => (error instanceof assert.AssertionError ? error.message : `it cannot be read: ${error.name}`);
    for await (const line of readline.createInterface({ input: process.stdin })) {
      const checked = check(asked, open, JSON.parse(line));
      console.log(JSON.stringify(await checked.then(() => ({ ok: true }), (error) => ({ ok: false, reason: reason(error) }))));
    }
    return;
  }
  const { put } = await open(directory);
  for (const [key, value] of { prepare: OLD, run: NEW }[verb]) await put(key, value);
};

// An ES module: `import` does not look in NODE_PATH.
exports.load = (name) => import(require.resolve(name));

// The store of a library that replaces files: one for each key.
exports.files = (write) => (directory) => ({
  get: (key) => (fs.existsSync(`${directory}/${key}`) ? fs.readFileSync(`${directory}/${key}`, 'utf8') : undefined),
  put: (key, value) => write(`${directory}/${key}`, value),
});
