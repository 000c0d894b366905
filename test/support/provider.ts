/** An OpenID provider on loopback. It serves a discovery document and a key set, and signs tokens. */
import { generateKeyPairSync, type KeyObject } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http';
import { createServer as createTlsServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import { SignJWT } from 'jose';

export const AUDIENCE = 'flowbus';

export class Provider {
  /** The path and the header Authorization of each request. */
  readonly requests: { path: string; authorization: string | undefined }[] = [];
  /** Replaces fields of the discovery document. */
  document: object = {};
  /** Each answer waits for this. */
  pause: Promise<unknown> = Promise.resolve();
  status = 200;
  /** The URL of the issuer. */
  url = '';
  readonly #pair: Record<'publicKey' | 'privateKey', KeyObject> = generateKeyPairSync('ec', {
    namedCurve: 'P-256',
  });
  readonly #server: Server;

  private constructor(tls?: { cert: string; key: string }) {
    const answer = this.#answer.bind(this);
    this.#server = tls ? createTlsServer(tls, answer) : createServer(answer);
  }

  static async start(tls?: { cert: string; key: string }): Promise<Provider> {
    const provider = new Provider(tls);
    await once(provider.#server.listen(0, '127.0.0.1'), 'listening');
    const { port } = provider.#server.address() as AddressInfo;
    provider.url = `${tls ? 'https' : 'http'}://127.0.0.1:${port}`;
    return provider;
  }

  /** The settings of a broker that trusts this provider. */
  get settings(): { issuer: string[]; tokenAudience: string } {
    return { issuer: [this.url], tokenAudience: AUDIENCE };
  }

  get keySet(): object {
    return { keys: [{ ...this.#pair.publicKey.export({ format: 'jwk' }), kid: 'first', use: 'sig' }] };
  }

  /** A token for AUDIENCE that lasts an hour, unless `claims` says otherwise. */
  sign(claims: object): Promise<string> {
    const iat = Math.floor(Date.now() / 1000);
    return new SignJWT({ iss: this.url, aud: AUDIENCE, iat, exp: iat + 3600, ...claims })
      .setProtectedHeader({ alg: 'ES256', kid: 'first' })
      .sign(this.#pair.privateKey);
  }

  stop(): void {
    this.#server.closeAllConnections();
    this.#server.close();
  }

  async #answer({ url: path = '', headers }: IncomingMessage, response: ServerResponse): Promise<void> {
    this.requests.push({ path, authorization: headers.authorization });
    await this.pause;
    const bodies: Record<string, object> = {
      '/.well-known/openid-configuration': {
        issuer: this.url,
        jwks_uri: `${this.url}/keys`,
        ...this.document,
      },
      '/keys': this.keySet,
    };
    response.writeHead(path in bodies ? this.status : 404).end(JSON.stringify(bodies[path]));
  }
}
