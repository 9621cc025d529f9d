// All files of a result, to be saved one by one.

import { formatBytes } from "./format.ts";
import { getOutputUrl } from "./job.ts";
import type { Result } from "./job.ts";

export function OutputList({ result }: { result: Result }) {
  return (
    <details>
      <summary>All {result.outputs.length} files</summary>
      <ul>
        {result.outputs.map((output) => (
          <li key={output.name}>
            <a href={`${getOutputUrl(result, output)}?download`}>{output.name}</a>{" "}
            {formatBytes(output.bytes)}
          </li>
        ))}
      </ul>
    </details>
  );
}
