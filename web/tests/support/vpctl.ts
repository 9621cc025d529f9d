// vpctl for the running region that `eval "$(vpctl dev env)"` names.

import { execFile } from "node:child_process";
import { promisify } from "node:util";

const { VP_STATE = "", VPCTL = "../bin/vpctl" } = process.env;

export const vpctl = (...args: string[]) =>
  promisify(execFile)(VPCTL, ["--state-dir", VP_STATE, ...args]);
