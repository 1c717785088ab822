import { spawnSync } from "node:child_process";

/** Runs `crashcheck test`. All but a pass throws, with the report, from the line that called. */
export function crashcheck(directory, command, ...options) {
  const words = ["test", "--dir", directory, ...options, "--", ...command];
  const done = spawnSync("crashcheck", words, { encoding: "utf8", maxBuffer: 256 << 20 });
  if (done.status === 0 && !done.error) return;
  const error = new Error(
    done.pid
      ? `crashcheck ended with ${done.error?.code ?? done.status ?? done.signal}\n${done.stderr}${done.stdout}`
      : `crashcheck does not start: install it, and put it on the PATH (${done.error.code})`,
  );
  Error.captureStackTrace(error, crashcheck);
  throw error;
}
