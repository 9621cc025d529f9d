// Runs the Python tools with which a developer would use the API (web/tests/requirements.in).

import { execFile } from "node:child_process";
import path from "node:path";
import { promisify } from "node:util";

const BINARIES = path.join(import.meta.dirname, "../../../build/python-clients/bin");

/** Returns what the program has printed. */
export async function runPythonTool(
  name: string,
  args: string[],
  cwd: string,
  variables: Record<string, string> = {},
): Promise<string> {
  const env = { PATH: `${BINARIES}:${process.env["PATH"]}`, ...variables };
  const { stdout } = await promisify(execFile)(name, args, { cwd, env });
  return stdout.trim();
}
