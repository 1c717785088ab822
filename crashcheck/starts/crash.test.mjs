import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import test from "node:test";

import { crashcheck } from "./crashcheck.mjs";

// Put your own program here. Take the sync out to see a finding.
const save = 'cd "$0" && echo new > tmp && sync tmp && mv tmp conf';

test("no crash empties conf", (t) => {
  const directory = mkdtempSync(`${tmpdir()}/crash-`);
  t.after(() => rmSync(directory, { recursive: true }));
  writeFileSync(`${directory}/conf`, "old\n");
  crashcheck(directory, ["sh", "-c", save, directory], "--check", "test -s conf");
});
