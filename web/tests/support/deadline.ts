// A deadline only ends a test that hangs. Limits on speed belong into speed.bench.ts.

/** For one step of a test. On a region, a step can be a whole job or a failover. */
export const DEADLINE_MS = process.env["VP_WEB_URL"] ? 300_000 : 120_000;
