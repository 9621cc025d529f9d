// A deadline only ends a test that hangs. Limits on speed belong in speed.bench.ts.

/** It applies to one step of a test, which on a region can be an entire job or a failover. */
export const DEADLINE_MS = process.env["VP_WEB_URL"] ? 300_000 : 120_000;
