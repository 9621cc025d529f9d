// The client's address and protocol. A load balancer reports them in headers. Anybody can send
// these headers, so they count only from the addresses of load balancers.

import { BlockList, isIPv6 } from "node:net";
import { getConnInfo } from "@hono/node-server/conninfo";
import type { Context, MiddlewareHandler } from "hono";

declare module "hono" {
  interface ContextVariableMap {
    client: { address: string; isSecure: boolean };
  }
}

/** Loopback and private networks. */
export const DEFAULT_PROXIES = "127.0.0.0/8,10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,::1/128";

const familyOf = (address: string) => (isIPv6(address) ? "ipv6" : "ipv4");

/** Reads ADDRESS/BITS,… and throws if one of them is not valid. */
export function networks(text: string): BlockList {
  const list = new BlockList();
  for (const network of text.split(",").filter(Boolean)) {
    const [address = "", bits] = network.trim().split("/");
    list.addSubnet(address, Number(bits || NaN), familyOf(address));
  }
  return list;
}

export function findClient(proxies: BlockList): MiddlewareHandler {
  return async (context, next) => {
    const peer = getConnInfo(context).remote.address ?? "";
    const isProxy = proxies.check(peer, familyOf(peer));
    const header = (name: string) => (isProxy ? context.req.header(name) : undefined);
    context.set("client", {
      // A load balancer adds the address at the end. The client can forge the others.
      address: header("x-forwarded-for")?.split(",").at(-1)?.trim() || peer,
      isSecure: header("x-forwarded-proto") === "https",
    });
    await next();
  };
}

export const addressOf = (context: Context) => context.get("client").address;
export const isSecure = (context: Context) => context.get("client").isSecure;

/** The page's address in the browser. */
export function originOf(context: Context): string {
  return `${isSecure(context) ? "https" : "http"}://${context.req.header("host")}`;
}
