/**
 * Polls the secret files, so that a secret can be replaced while the node runs. Editors and Kubernetes swap
 * in a new file, which file watchers miss on some systems. So this compares the contents instead.
 */
import { readFile, stat } from 'node:fs/promises';
import { textOfFile } from '../wire/text.js';
import { MAX_FILE, parseSecret, reasonOf } from './load.js';
import { isOld, SECRET_NAMES, type SecretName, type SecretPaths, type Secrets } from './secrets.js';

/** Milliseconds between two checks. */
const INTERVAL = 1000;
/** An old secret expires when its file has been missing this long (ms). A short gap may be a replacement. */
const GRACE = 60_000;

/** Part of a pino logger. */
interface SecretLog {
  info(fields: object, message: string): void;
  warn(fields: object, message: string): void;
}

export class SecretFiles {
  /** Called after each check. A missing old secret is no failure. */
  onOutcome: (hasFailed: boolean) => void = () => {};
  readonly #paths: SecretPaths;
  readonly #log: SecretLog;
  readonly #onChange: (secrets: Secrets) => void;
  /** When each file stopped holding a valid secret, by `performance.now()`. */
  readonly #missingSince = new Map<SecretName, number>();
  #secrets: Secrets;

  /** `secrets` are the values that were read from `paths` at startup. */
  constructor(paths: SecretPaths, secrets: Secrets, log: SecretLog, onChange: (secrets: Secrets) => void) {
    this.#paths = paths;
    this.#secrets = secrets;
    this.#log = log;
    this.#onChange = onChange;
  }

  follow(): void {
    const poll = async (): Promise<void> => {
      await this.check(performance.now());
      setTimeout(poll, INTERVAL).unref();
    };
    void poll();
  }

  /** Reads each file once. `now` is in milliseconds of a monotonic clock. */
  async check(now: number): Promise<void> {
    const secrets: Record<SecretName, string | undefined> = { ...this.#secrets };
    for (const name of SECRET_NAMES) {
      const path = this.#paths[name];
      if (path !== undefined) secrets[name] = await this.#read(name, path, now);
    }
    this.onOutcome(this.#missingSince.keys().some((name) => !isOld(name)));
    const changed = SECRET_NAMES.filter((name) => secrets[name] !== this.#secrets[name]);
    if (changed.length === 0) return;
    this.#secrets = secrets;
    const replaced = changed.filter((name) => secrets[name] !== undefined).join(', ');
    const ended = changed.filter((name) => secrets[name] === undefined).join(', ');
    if (replaced !== '') this.#log.info({ changed }, `new secrets are in force: ${replaced}`);
    if (ended !== '') this.#log.info({ changed }, `old secrets are no longer accepted: ${ended}`);
    this.#onChange(secrets);
  }

  async #read(name: SecretName, path: string, now: number): Promise<string | undefined> {
    const current = this.#secrets[name];
    try {
      const file = await stat(path);
      // A pipe, such as a shell's <(command), can be read only once.
      if (!file.isFile()) return current;
      if (file.size > MAX_FILE) throw new Error('it is too large');
      const secret = parseSecret(name, textOfFile(await readFile(path)), path);
      if (this.#missingSince.delete(name)) this.#log.info({ path }, `${path} holds a secret now`);
      return secret;
    } catch (error) {
      const since = this.#missingSince.get(name);
      if (since !== undefined) return isOld(name) && now - since >= GRACE ? undefined : current;
      this.#missingSince.set(name, now);
      const reason = reasonOf(error);
      if (current === undefined) this.#log.info({ path, reason }, `${path} holds no old secret`);
      else if (isOld(name))
        this.#log.info(
          { path, reason },
          `${path} holds no secret: the old one is accepted for one more minute`,
        );
      else this.#log.warn({ path, reason }, `${path} holds no secret: the last one stays in force`);
      return current;
    }
  }
}
