/** A private authority for tests. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { tempDir } from './temp-dir.js';
import { AS_AUTHORITY, certify, newHolder, pemOf, x509 } from './x509.js';

export interface Issued {
  /** The settings of a broker. The certificate's file has the whole chain, without the root. */
  readonly files: { readonly tlsCertFile: string; readonly tlsKeyFile: string };
  readonly cert: string;
  readonly key: string;
}

/** A root and an intermediate authority, so that a broker must send its chain. */
export class Authority {
  /** The root's certificate, and its file. */
  readonly ca: string;
  readonly caFile: string;
  readonly #dir = tempDir('ca');
  readonly #middle = newHolder('middle');
  readonly #chain: string;
  #issued = 0;

  constructor() {
    const root = newHolder('root');
    this.ca = certify(root, root, 2, AS_AUTHORITY);
    this.caFile = this.#write('root.pem', this.ca);
    this.#chain = certify(this.#middle, root, 2, AS_AUTHORITY);
    this.#write('middle.pem', this.#chain);
  }

  /** A certificate with negative `days` has expired. */
  issue(names = 'DNS:localhost,DNS:bus.test,IP:127.0.0.1', days = 2): Issued {
    const broker = newHolder(`broker-${++this.#issued}`);
    const hosts = names.split(',').map(
      (name): x509.JsonGeneralName => ({
        type: name.startsWith('IP:') ? 'ip' : 'dns',
        value: name.replace(/^\w+:/, ''),
      }),
    );
    const cert =
      certify(broker, this.#middle, days, [new x509.SubjectAlternativeNameExtension(hosts)]) + this.#chain;
    const key = pemOf(broker.key);
    const files = {
      tlsCertFile: this.#write(`${broker.name}.pem`, cert),
      tlsKeyFile: this.#write(`${broker.name}.key`, key),
    };
    return { files, cert, key };
  }

  #write(name: string, text: string): string {
    const path = join(this.#dir, name);
    writeFileSync(path, text, { mode: name.endsWith('.key') ? 0o600 : 0o644 });
    return path;
  }
}
