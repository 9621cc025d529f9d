// All files of a result, to be saved one by one.

import { addressOf } from "./job.ts";
import type { Result } from "./job.ts";
import { size } from "./format.ts";

export function Files({ result }: { result: Result }) {
  return (
    <details>
      <summary>All {result.outputs.length} files</summary>
      <ul>
        {result.outputs.map((output) => (
          <li key={output.name}>
            <a href={`${addressOf(result, output)}?download`}>{output.name}</a> {size(output.bytes)}
          </li>
        ))}
      </ul>
    </details>
  );
}
