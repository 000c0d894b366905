/**
 * Keeps foreign web pages away from the broker, before any token is checked.
 *
 * A browser lets any page open a WebSocket or post to any address, including this machine's. It names the page
 * in `Origin`. Other programs send no such header.
 *
 * A page can also make its own host name resolve to this machine (DNS rebinding). The browser then treats its
 * requests as same-origin, but `Host` still names the page's host. With tokens this gains the page nothing, so
 * any host is accepted.
 */
import type { IncomingHttpHeaders } from 'node:http';
import { isIP } from 'node:net';
import { isLoopback } from '../../../../lib/config/loopback.js';
import type { ErrorCode } from '../../../../lib/errors.js';

/** A name or address with an optional port. It excludes characters that have another meaning in a URL. */
const HOST = /^[^\s/?#@\\]+$/;
/** Hosts that stand for every address of the machine. */
const WILDCARDS: ReadonlySet<string> = new Set(['0.0.0.0', '::']);

export interface GateOptions {
  /** Where the broker listens, as configured. */
  readonly host: string;
  /** Origins as configured; `*` for all. */
  readonly allowedOrigins: readonly string[];
  /** Clients need tokens. */
  readonly secured: boolean;
}

/** The normalised host of a URL, IPv6 without brackets. Null if the URL is invalid. */
function hostOf(url: string): string | null {
  return URL.canParse(url) ? new URL(url).hostname.replace(/^\[|\]$/g, '') : null;
}

export class Gate {
  readonly #origins: readonly string[];
  readonly #anyHost: boolean;
  readonly #anyAddress: boolean;
  readonly #hosts: ReadonlySet<string | null>;
  /** The last `Host` header that was accepted. Nearly all clients send the same one, and parsing is slow. */
  #lastAccepted = '';

  constructor({ host, allowedOrigins, secured }: GateOptions) {
    this.#origins = allowedOrigins;
    this.#anyHost = secured || allowedOrigins.includes('*');
    this.#anyAddress = WILDCARDS.has(host);
    const listening = hostOf(`http://${isIP(host) === 6 ? `[${host}]` : host}`);
    const pages = allowedOrigins.filter((origin) => /^https?:/.test(origin));
    this.#hosts = new Set([listening, ...pages.map(hostOf)]);
  }

  /** Why the request is refused, or null. Set `anyHost` if the response holds no secret. */
  problem(headers: IncomingHttpHeaders, anyHost = false): ErrorCode | null {
    const { host, origin } = headers;
    if (!this.#anyHost && !anyHost) {
      if (!this.#answersTo(host)) return 'FORBIDDEN_HOST';
      // A page cannot read the response to an embedded request, but could use it to keep streams open.
      if (origin === undefined && isEmbedded(headers)) return 'FORBIDDEN_ORIGIN';
    }
    // A proxy may have replaced `Host`. No page can forge this header, and tokens stop a rebound name.
    if (this.#anyHost && headers['sec-fetch-site'] === 'same-origin') return null;
    return originAllowed(origin, this.#origins) || isOwnPage(headers) ? null : 'FORBIDDEN_ORIGIN';
  }

  #answersTo(header: string | undefined): boolean {
    if (header === undefined || header === '') return false;
    if (header === this.#lastAccepted) return true;
    if (!HOST.test(header)) return false;
    const host = hostOf(`http://${header}`);
    if (host === null) return false;
    // An IP address cannot be rebound.
    const known = isLoopback(host) || this.#hosts.has(host) || (this.#anyAddress && isIP(host) !== 0);
    if (known) this.#lastAccepted = header;
    return known;
  }
}

/** Whether a page may connect. Pages of this machine always may, and `*` in `allowed` admits all. */
export function originAllowed(origin: string | undefined, allowed: readonly string[]): boolean {
  if (origin === undefined || allowed.includes('*') || allowed.includes(origin)) return true;
  if (!URL.canParse(origin)) return false;
  const { hostname, protocol } = new URL(origin);
  // Extensions and apps choose their own hosts. Firefox gives an extension a different one on each machine.
  if (protocol !== 'http:' && protocol !== 'https:') return allowed.includes(`${protocol}//*`);
  return hostname === 'localhost' || isLoopback(hostname.replace(/^\[|\]$/g, ''));
}

/**
 * Whether the page came from the address that it now calls, as the dashboard does. `Host` names no scheme, so
 * only `Sec-Fetch-Site` tells a page from http:// apart from one from https://.
 */
function isOwnPage({ host, origin, 'sec-fetch-site': site = 'same-origin' }: IncomingHttpHeaders): boolean {
  return site === 'same-origin' && (origin === `http://${host}` || origin === `https://${host}`);
}

/** Whether the request comes from a web page that the broker has not served. */
export function isOtherPage(headers: IncomingHttpHeaders): boolean {
  return headers.origin !== undefined && !isOwnPage(headers);
}

/** Whether a page of another site embeds the request, like an image. Following a link does not count. */
function isEmbedded(headers: IncomingHttpHeaders): boolean {
  return headers['sec-fetch-site'] === 'cross-site' && headers['sec-fetch-mode'] !== 'navigate';
}
