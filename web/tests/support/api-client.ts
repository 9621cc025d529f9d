// A script that calls the service's API as one user.

import { crc32 } from "node:zlib";

export function computeChecksum(bytes: Uint8Array): string {
  const value = Buffer.alloc(4);
  value.writeUInt32BE(crc32(bytes));
  return value.toString("base64");
}

export function createApiClient(url: string, cookie: string) {
  /** For a redirect, `body` is the URL that it points to. */
  async function request(
    method: string,
    path: string,
    body?: object,
    headers: Record<string, string> = {},
  ): Promise<{ status: number; body: any }> {
    const response = await fetch(url + path, {
      method,
      redirect: "manual",
      headers: { cookie, ...headers },
      ...(body ? { body: JSON.stringify(body) } : {}),
    });
    const location = response.headers.get("location");
    return { status: response.status, body: await response.json().catch(() => location) };
  }

  /** Sends one part of an upload. Returns the status of S3. */
  async function sendPart(
    upload: string,
    number: number,
    body: Uint8Array<ArrayBuffer>,
    checksum = computeChecksum(body),
  ): Promise<number> {
    const signed = await request("POST", `/api/uploads/${upload}/parts`, {
      number,
      crc32: checksum,
    });
    const headers = { "x-amz-checksum-crc32": checksum };
    return (await fetch(signed.body.url, { method: "PUT", body, headers })).status;
  }

  async function fetchStatus(...args: Parameters<typeof request>): Promise<number> {
    return (await request(...args)).status;
  }

  return { request, fetchStatus, sendPart };
}

/** Returns the path below which a link's viewers get their files. */
export function getSharedPath(link: { player_url: string }): string {
  return new URL(link.player_url).pathname.replace("/watch/", "/api/shared/");
}
