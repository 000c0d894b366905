/** `GET /v1/payloads/<address>`: streams a large payload, and bounds the downloads of a shard. */

import type { ServerResponse } from 'node:http';
import { FlowbusError } from '../../../../lib/errors.js';
import { Encoding } from '../../../../lib/wire/frame.js';
import type { PayloadInfo } from '../../../../lib/wire/stand-in.js';
import type { PayloadClient } from '../../../stored/payloads/payloads.js';
import { clientOfRequest } from '../client-of.js';
import type { ConnectionContext } from '../context.js';
import { openDownload } from '../downloads.js';
import type { AuthorisedCall } from './answer.js';
import { ACCESS_TOKEN, checkNames, fromPath } from './query.js';

/** One client may have this portion of a shard's downloads. */
const CLIENT_FRACTION = 1 / 4;

export interface DownloadLimits {
  /** Downloads of a shard at a time; default 512. Each holds about 384 KiB. */
  maxDownloads?: number;
  /** Milliseconds for which a client may take no byte; default 15,000. Node may need twice as long to notice. */
  stallTime?: number;
}

export class HttpDownloads {
  readonly #context: ConnectionContext;
  readonly #most: number;
  readonly #stallTime: number;
  /** The name of the client of each download. */
  readonly #open = new Map<AuthorisedCall, string>();

  constructor(context: ConnectionContext, { maxDownloads = 512, stallTime = 15_000 }: DownloadLimits) {
    this.#context = context;
    this.#most = maxDownloads;
    this.#stallTime = stallTime;
  }

  async serve(call: AuthorisedCall): Promise<undefined> {
    checkNames(call.query, [ACCESS_TOKEN]);
    const client = clientOfRequest(call.rights);
    const own = [...this.#open.values()].filter((name) => name === client.name).length;
    if (this.#open.size >= this.#most || own >= this.#most * CLIENT_FRACTION)
      throw new FlowbusError('OVERLOADED', 'Too many downloads are under way. Try again when one has ended.');
    this.#open.set(call, client.name);
    try {
      await this.#stream(call, client);
    } catch (error) {
      // The status has gone out. A body that ends before its Content-Length tells the client of the failure.
      if (call.res.headersSent) call.res.destroy();
      throw error;
    } finally {
      this.#open.delete(call);
    }
  }

  async #stream(call: AuthorisedCall, client: PayloadClient): Promise<void> {
    const { req, res } = call;
    const { info, pieces } = await openDownload(this.#context, client, fromPath(call.rest));
    if (req.method === 'HEAD') begin(call, info);
    else {
      req.socket.setTimeout(this.#stallTime);
      for await (const { data } of pieces) {
        if (res.destroyed) return;
        if (!res.headersSent) begin(call, info);
        if (!res.write(data)) await drained(res);
      }
    }
    res.end();
  }
}

function begin({ res, answered }: AuthorisedCall, { encoding, size }: PayloadInfo): void {
  res.writeHead(200, {
    'Content-Type': contentTypeOf(encoding),
    'Content-Length': size,
    'Cache-Control': 'no-store',
    'X-Content-Type-Options': 'nosniff',
  });
  answered(200);
}

function contentTypeOf(encoding: Encoding): string {
  if (encoding === Encoding.json) return 'application/json';
  return encoding === Encoding.text ? 'text/plain; charset=utf-8' : 'application/octet-stream';
}

/** Also resolves when the connection closes. */
function drained(res: ServerResponse): Promise<void> {
  return new Promise((resolve) => {
    const goOn = (): void => {
      res.off('drain', goOn).off('close', goOn);
      resolve();
    };
    res.on('drain', goOn).on('close', goOn);
  });
}
