// Reads and validates the JSON body of a request, within limits on its size.

import type { HttpBindings } from "@hono/node-server";
import type { Context } from "hono";
import type { z } from "zod";
import { ApiError } from "./api-error.ts";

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
  const tooLarge = new ApiError(413, "too-large", `${problem} Send videos to S3 in parts.`);
  const bytes = Number(context.req.header("content-length") ?? maxBytes);
  if (bytes > maxBytes) throw tooLarge;
  context.get("request").holdContent(bytes);

  // The connection must stay open for an error response.
  const chunks = (context.env as HttpBindings).incoming.iterator({ destroyOnReturn: false });
  try {
    const body = await readUpTo(chunks, bytes);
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
  const parsed = schema.safeParse(await readJson(context, maxBytes));
  if (parsed.success) return parsed.data;

  const issue = parsed.error.issues[0];
  const field = issue?.path.join(".") || "body";
  throw new ApiError(400, "bad-request", `${field}: ${issue?.message ?? "not valid"}`);
}
