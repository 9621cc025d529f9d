// Reads and validates the query string and the JSON body of a request.

import type { HttpBindings } from "@hono/node-server";
import type { Context } from "hono";
import { z } from "zod";
import { ApiError } from "../common/api-error.ts";

export const MAX_BODY_BYTES = 64 * 1024;

/**
 * Returns undefined if the body exceeds `maxBytes`. It copies into one buffer, because a list of
 * tiny chunks would need many times their size.
 */
async function readUpTo(
  chunks: AsyncIterable<Buffer>,
  maxBytes: number,
): Promise<Buffer | undefined> {
  const buffer = Buffer.allocUnsafe(maxBytes);
  let length = 0;
  for await (const chunk of chunks) {
    if (length + chunk.length > maxBytes) return undefined;
    length += chunk.copy(buffer, length);
  }
  return buffer.subarray(0, length);
}

async function readJson(context: Context, maxBytes: number): Promise<unknown> {
  const problem = `The body of this call can have at most ${maxBytes} bytes.`;
  // Only a call that carries a file has a higher limit.
  const advice = maxBytes > MAX_BODY_BYTES ? "Send a smaller file." : "Send videos to S3 in parts.";
  const tooLarge = new ApiError(413, "too-large", `${problem} ${advice}`);
  const bytes = Number(context.req.header("content-length") ?? maxBytes);
  if (bytes > maxBytes) throw tooLarge;
  context.get("request").holdContent(bytes);

  // The connection must stay open for an error response.
  const chunks = (context.env as HttpBindings).incoming.iterator({ destroyOnReturn: false });
  try {
    const body = await readUpTo(chunks, bytes);
    if (body?.length === 0) return {};
    if (body) return JSON.parse(new TextDecoder().decode(body));
  } catch {
    throw new ApiError(400, "bad-request", "Expected a JSON body.");
  }
  throw tooLarge;
}

/** Call this only after authentication, because a body holds memory while it arrives. */
export async function readBody<Body>(
  context: Context,
  schema: z.ZodType<Body>,
  maxBytes = MAX_BODY_BYTES,
): Promise<Body> {
  const { headers } = context.req.raw;
  const hasBody = headers.has("content-length") || headers.has("transfer-encoding");
  return validate(schema, hasBody ? await readJson(context, maxBytes) : {}, "body");
}

/** Returns a function that reads a query string, in which all values are text. */
export function createQueryReader(schema: z.ZodObject, ignoresUnknown: boolean) {
  const { properties = {} } = z.toJSONSchema(schema, { io: "input" });
  const types = new Map(
    Object.entries(properties).map(([name, property]) => [
      name,
      (property as { type?: string }).type,
    ]),
  );

  return (context: Context): unknown => {
    const parameters = [...Map.groupBy(new URL(context.req.url).searchParams, ([name]) => name)];
    const entries = parameters
      .filter(([name]) => types.has(name) || !ignoresUnknown)
      .map(([name, pairs]) => [
        name,
        convert(
          pairs.map(([, text]) => text),
          types.get(name),
        ),
      ]);
    return validate(schema, Object.fromEntries(entries), "query");
  };
}

/** What does not fit the type stays as it is, so that the schema refuses it. */
function convert(texts: string[], type: string | undefined): unknown {
  const [text = ""] = texts;
  if (type === "array" || texts.length > 1) return texts;
  if ((type === "integer" || type === "number") && /^-?[\d.]+$/.test(text)) return Number(text);
  if (type === "boolean" && /^(true|false)$/.test(text)) return text === "true";
  return text;
}

function validate<Value>(schema: z.ZodType<Value>, value: unknown, place: string): Value {
  const parsed = schema.safeParse(value);
  if (parsed.success) return parsed.data;

  const issue = parsed.error.issues[0];
  const field = issue?.path.join(".") || place;
  throw new ApiError(400, "bad-request", `${field}: ${issue?.message ?? "not valid"}`);
}
