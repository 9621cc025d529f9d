// A script that calls the service's API as one user.

import { crc32 } from "node:zlib";

export function checksum(bytes: Uint8Array): string {
  const value = Buffer.alloc(4);
  value.writeUInt32BE(crc32(bytes));
  return value.toString("base64");
}

export function client(url: string, cookie: string) {
  /** The body of a redirect is its address. */
  async function ask(
    method: string,
    path: string,
    body?: object,
    headers: Record<string, string> = {},
  ): Promise<{ status: number; body: any }> {
    const answer = await fetch(url + path, {
      method,
      redirect: "manual",
      headers: { cookie, ...headers },
      ...(body ? { body: JSON.stringify(body) } : {}),
    });
    const location = answer.headers.get("location");
    return { status: answer.status, body: await answer.json().catch(() => location) };
  }

  /** Sends one part of an upload. Returns the status of S3. */
  async function send(
    upload: string,
    number: number,
    body: Uint8Array<ArrayBuffer>,
    sum = checksum(body),
  ): Promise<number> {
    const signed = await ask("POST", `/api/uploads/${upload}/parts`, { number, crc32: sum });
    const headers = { "x-amz-checksum-crc32": sum };
    return (await fetch(signed.body.url, { method: "PUT", body, headers })).status;
  }

  return { ask, send };
}
