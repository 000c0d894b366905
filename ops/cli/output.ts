/** Where commands write: results to standard output, notices and errors to standard error. */
import { styleText } from 'node:util';
import { columns, escapeControl, escapeLines } from './text.js';

/**
 * The lines of one cycle are written together, up to this size (UTF-16 units). A pipe frees one page of this
 * size at a time, so small writes reveal that a slow reader is making progress.
 */
const MAX_PENDING = 4 * 1024;

/** The part of `process.stdout` that Output uses. */
export interface OutputStream {
  readonly isTTY?: boolean;
  /** Bytes that were written and have not left this process. */
  readonly writableLength?: number;
  /** Calls `written` when this text, and everything before it, has left the process. */
  write(text: string, written?: () => void): unknown;
}

/** https://no-color.org: any value but the empty one switches colours off. */
function coloured(stream: OutputStream, env: NodeJS.ProcessEnv): boolean {
  return stream.isTTY === true && !env.NO_COLOR && env.TERM !== 'dumb';
}

export class Output {
  /** The command has `--json`. */
  isJson = false;
  readonly #out: OutputStream;
  readonly #err: OutputStream;
  readonly #colour: boolean;
  #pending = '';
  #scheduled = false;
  #isAbandoned = false;

  constructor(
    out: OutputStream = process.stdout,
    err: OutputStream = process.stderr,
    env: NodeJS.ProcessEnv = process.env,
  ) {
    this.#out = out;
    this.#err = err;
    this.#colour = coloured(out, env);
  }

  /** Whether results go to a terminal, and not to a program or a file. */
  get isTerminal(): boolean {
    return this.#out.isTTY === true;
  }

  /** One line of result, written at the end of the cycle. */
  line(text: string): void {
    this.write(`${this.#escaped(text)}\n`);
  }

  /** JSON allows some control characters in a string, but a terminal would obey them. */
  #escaped(line: string): string {
    return this.isJson ? escapeLines(line) : line;
  }

  /** Like `line`, for a result that comes in pieces. */
  write(text: string): void {
    this.#pending += text;
    if (this.#pending.length >= MAX_PENDING) this.flush();
    else if (!this.#scheduled) {
      this.#scheduled = true;
      setImmediate(() => {
        this.#scheduled = false;
        this.flush();
      });
    }
  }

  /** Aligns rows below a bold head. The cells may hold users' text. */
  table(head: readonly string[], rows: readonly (readonly string[])[]): void {
    const [first, ...lines] = columns([head, ...rows.map((row) => row.map(escapeControl))]);
    this.line(this.bold(first));
    for (const line of lines) this.line(line);
  }

  flush(): void {
    if (this.#pending === '') return;
    const text = this.#pending;
    this.#pending = '';
    this.#out.write(text);
  }

  /** Resolves when a slow reader has taken all results so far. Returns undefined if the reader keeps up. */
  taken(): Promise<void> | undefined {
    if (!this.#out.writableLength) return undefined;
    this.flush();
    return new Promise((resolve) => {
      this.#out.write('', () => resolve());
    });
  }

  /** Stops waiting for the reader, because a signal is ending the command. */
  abandon(): void {
    this.#isAbandoned = true;
  }

  /** Resolves when the process can exit without cutting off output that a slow reader has yet to take. */
  async end(): Promise<void> {
    this.flush();
    if (!this.#isAbandoned) await this.taken();
  }

  /** Writes one line to standard error. */
  notice(text: string): void {
    this.flush();
    this.#err.write(`${this.#escaped(text)}\n`);
  }

  /** Forwards the standard error of a child command. Calls `taken` when there is room for more. */
  passOn(text: string, taken: () => void): void {
    this.flush();
    this.#err.write(text, taken);
  }

  #styled(style: Parameters<typeof styleText>[0], text: string): string {
    return this.#colour ? styleText(style, text, { validateStream: false }) : text;
  }

  bold(text: string): string {
    return this.#styled('bold', text);
  }

  dim(text: string): string {
    return this.#styled('dim', text);
  }

  red(text: string): string {
    return this.#styled('red', text);
  }

  yellow(text: string): string {
    return this.#styled('yellow', text);
  }

  cyan(text: string): string {
    return this.#styled('cyan', text);
  }
}
