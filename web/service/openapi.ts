// The OpenAPI description, generated from the table of routes.

import { z } from "zod";
import type { Route } from "./routes.ts";
import { Fault } from "./schema.ts";

const json = (type: z.ZodType, io: "input" | "output") => ({
  "application/json": { schema: z.toJSONSchema(type, { io }) },
});

export function openapi(table: Route[]): object {
  const paths: Record<string, Record<string, object>> = {};
  for (const route of table) {
    const names = [...route.path.matchAll(/:(\w+)/g)].map((match) => match[1]);
    const path = route.path.replace(/:(\w+)/g, "{$1}");
    const file = {
      303: { description: "The file's address on S3" },
      200: { description: "The file itself, if it is a playlist or WebVTT" },
    };
    const good =
      route.answer === "file"
        ? file
        : { 200: { description: "Done", content: json(route.answer, "output") } };
    (paths[path] ??= {})[route.method.toLowerCase()] = {
      summary: route.summary,
      parameters: names.map((name) => ({
        name,
        in: "path",
        required: true,
        schema: { type: "string" },
      })),
      ...(route.body
        ? { requestBody: { required: true, content: json(route.body, "input") } }
        : {}),
      responses: { ...good, default: { description: "Refused", content: json(Fault, "output") } },
    };
  }
  return { openapi: "3.1.0", info: { title: "vp", version: "1" }, paths };
}
