// Makes time pass 30 times faster in a process that imports this first (`node --import`).

import { syncBuiltinESMExports } from "node:module";
import timers from "node:timers/promises";

const SPEED = 30;

for (const clock of [Date, performance]) {
  const now = clock.now.bind(clock);
  const start = now();
  clock.now = () => start + SPEED * (now() - start);
}
for (const name of ["setTimeout", "setInterval"] as const) {
  const real = globalThis[name];
  const fast = (run: () => void, ms = 0, ...rest: []) => real(run, ms / SPEED, ...rest);
  Object.assign(globalThis, { [name]: fast });
}
const pause = timers.setTimeout;
timers.setTimeout = (ms = 0, ...rest) => pause(ms / SPEED, ...rest);
syncBuiltinESMExports();
