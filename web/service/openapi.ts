// The OpenAPI description, generated from the table of routes.

import { z } from "zod";
import type { Route } from "./route.ts";
import { ErrorBody } from "./schema.ts";

const describeJson = (type: z.ZodType, io: "input" | "output") => ({
  "application/json": { schema: z.toJSONSchema(type, { io }) },
});

export function buildOpenApi(routes: Route[]): object {
  const paths: Record<string, Record<string, object>> = {};
  for (const route of routes) {
    const parameterNames = [...route.path.matchAll(/:(\w+)/g)].map((match) => match[1]);
    const path = route.path.replace(/:(\w+)/g, "{$1}");
    const fileResponses = {
      303: { description: "The file's address on S3" },
      200: { description: "The file itself, if it is a playlist or WebVTT" },
    };
    const successResponses =
      route.response === "file"
        ? fileResponses
        : { 200: { description: "Done", content: describeJson(route.response, "output") } };
    (paths[path] ??= {})[route.method.toLowerCase()] = {
      summary: route.summary,
      parameters: parameterNames.map((name) => ({
        name,
        in: "path",
        required: true,
        schema: { type: "string" },
      })),
      ...(route.body
        ? { requestBody: { required: true, content: describeJson(route.body, "input") } }
        : {}),
      responses: {
        ...successResponses,
        default: { description: "Refused", content: describeJson(ErrorBody, "output") },
      },
    };
  }
  return { openapi: "3.1.0", info: { title: "vp", version: "1" }, paths };
}
