/** Keeps the line connected. It dials, greets the broker, and dials again when the connection is lost. */
import { FlowbusError } from '../../errors.js';
import { Ability } from '../../wire/abilities.js';
import { ARRIVAL_TIME } from '../../wire/addresses.js';
import type { ControlCodec, Welcome } from '../../wire/control.js';
import { Flag } from '../../wire/frame.js';
import type { Settings } from '../options.js';
import type { OpenTransport } from '../transport/transport.js';
import { LearnedAddresses } from './addresses.js';
import {
  BrokerConnection,
  type ConnectionListener,
  type ConnectionOwner,
  type Ending,
  HELLO_REF,
} from './connection.js';
import type { Greeting } from './greeting.js';
import type { Line } from './line.js';
import { type Mover, Moving } from './moving.js';
import { BrokerDialer, plain } from './reconnect.js';
import { Renewal } from './renewal.js';
import { endsToken, Tokens } from './tokens.js';

/**
 * The broker may send ahead at most `maxBuffered` divided by this, however fast the handlers are. A critical
 * message waits behind all those bytes. With the whole buffer, ten subscribers on two cores gain a twelfth in
 * throughput, but critical messages in a flood take 50 % longer.
 */
const AHEAD_PART = 8;

/** Where the brokers are, and how to talk to them. */
export interface Brokers {
  readonly urls: readonly string[];
  readonly open: OpenTransport;
  readonly codec: ControlCodec;
}

/** Hears when connections begin and end. The calls come in this order. */
export interface ConnectorListener extends ConnectionListener, Mover {
  onDial(): void;
  /** `oldAddress` is the reply address of the last connection, or empty. */
  onWelcome(connection: BrokerConnection, welcome: Welcome, oldAddress: string): void;
  /** Follows each welcome but the first. */
  onReturn(welcome: Welcome): void;
  /** A connection or an attempt has ended. */
  onClosed(): void;
  /** Follows if that was a connection of an open agent. The listener calls `reconnect`, or ends the agent. */
  onLost(ending: Ending): void;
}

export class Connector implements ConnectionOwner {
  readonly open: OpenTransport;
  readonly codec: ControlCodec;
  readonly renewal: Renewal;
  /** Null if the agent learns no addresses. */
  readonly addresses: LearnedAddresses | null;
  readonly moving: Moving;
  readonly dialer: BrokerDialer;
  private readonly line: Line;
  private readonly settings: Settings;
  private readonly greeting: Greeting;
  private readonly listener: ConnectorListener;
  private readonly tokens: Tokens;
  private readonly allUrls: () => string[];
  /** Ends the current attempt, with null for a success. */
  private settle: ((ending: Ending | null) => void) | null = null;
  private liveSince = 0;

  constructor(
    line: Line,
    settings: Settings,
    { urls, open, codec }: Brokers,
    greeting: Greeting,
    listener: ConnectorListener,
  ) {
    this.open = (url, reader) => this.moving.takeSpare(reader) ?? open(url, reader);
    this.codec = codec;
    this.line = line;
    this.settings = settings;
    this.greeting = greeting;
    this.listener = listener;
    this.tokens = new Tokens(settings, urls.length);
    this.renewal = new Renewal(this.tokens, line.calls, line.events);
    this.dialer = new BrokerDialer(urls, settings, (url, timeout) => this.dial(url, timeout));
    this.addresses = settings.plainHosts && new LearnedAddresses(urls, settings.agentId, settings.plainHosts);
    this.allUrls = () => [...urls, ...(this.addresses?.urls(performance.now()) ?? [])];
    this.moving = new Moving(line, open, listener, () =>
      withLast(this.allUrls(), [this.dialer.silent, plain(line.url)]),
    );
    line.ended.catch(() => this.moving.dropSpare());
  }

  get hasOtherUrl(): boolean {
    return this.allUrls().length > 1;
  }

  get abilities(): number {
    return this.settings.attempts === 0 ? 0 : Ability.addresses;
  }

  /** Resolves like `BrokerDialer.again`. */
  reconnect(hasJobs: boolean): Promise<Ending | null> {
    const limit = this.line.isMoving ? ARRIVAL_TIME : undefined;
    return this.dialer.again(hasJobs, this.addresses?.urls(performance.now()), this.moving.target, limit);
  }

  onSilent(connection: BrokerConnection): void {
    if (this.settings.attempts > 0) this.moving.searchWhileSilent(connection);
  }

  onOpen(connection: BrokerConnection): void {
    const hello = this.greeting.hello(this.settings, this.tokens.use());
    connection.sendControl('hello', hello, HELLO_REF, this.settings.replace ? 0 : Flag.retain);
  }

  welcome(connection: BrokerConnection, welcome: Welcome, protocol: number): void {
    const { line, listener, moving } = this;
    if (connection !== line.connection || !line.isOpen) return;
    const { session, replyAddress, isMoving } = line;
    connection.welcomed(welcome, this.settings.maxBuffered / AHEAD_PART);
    line.welcomed(welcome);
    this.liveSince = performance.now();
    if (this.dialer.silent === plain(connection.url)) this.dialer.silent = null;
    this.greeting.restore(welcome);
    line.maxPayload = welcome.maxPayload;
    line.protocol = protocol;
    listener.onWelcome(connection, welcome, replyAddress);
    this.settle?.(null);
    if (session === null) return;
    listener.onReturn(welcome);
    const hasMoved = moving.target !== null;
    moving.target = null;
    const emit = (): void => {
      if (!line.isOpen) return;
      const { attempts } = this.dialer;
      if (connection.isLive && !isMoving)
        line.events.reconnect({ url: plain(connection.url), attempts, resumed: welcome.resumed });
      this.greeting.reportGap(welcome, hasMoved);
    };
    // The events wait until all subscriptions are restored, or this connection is lost too.
    const subscribed = line.calls.subscribed();
    if (subscribed === null) emit();
    else void subscribed.then(emit);
  }

  onEnd(ending: Ending): void {
    if (this.line.connection?.isSilent) this.dialer.silent = plain(this.line.url);
    this.line.connection = null;
    this.renewal.stop();
    this.moving.endSearch();
    this.listener.onClosed();
    if (!this.line.isOpen) return;
    if (this.settle !== null) this.settle(this.tokens.judge(ending));
    else {
      this.dialer.schedule.stood(performance.now() - this.liveSince);
      this.listener.onLost(this.tokens.judge(ending));
    }
  }

  private async dial(url: string, timeout: number): Promise<Ending | null> {
    const end = performance.now() + timeout;
    const isBack = this.line.session !== null;
    let ending = this.settings.token === null ? null : await this.tokens.fetch(timeout);
    if (!this.line.isOpen) return null;
    ending ??= await this.greet(url, end - performance.now());
    if (isBack && ending !== null) {
      const { code, message } = ending;
      if (url !== this.moving.target) this.moving.strand(message);
      // This broker may have a smaller maxPayload than the last one.
      if (code === 'OVERSIZED') this.line.maxPayload = 0;
      if (!this.line.isMoving)
        this.line.events.reconnectFailed({ url: plain(url), attempts: this.dialer.attempts, code, message });
    }
    if (ending === null) this.tokens.accepted();
    // The user's function may have a new token at one of the next attempts.
    else if (endsToken(ending))
      return isBack && this.tokens.refused() ? ending : { ...ending, reconnect: false };
    else if (isBack && (ending.code === 'UNAUTHORIZED' || ending.code === 'BAD_OPTION')) {
      if (ending.code === 'UNAUTHORIZED' && !this.tokens.refused()) return { ...ending, reconnect: false };
      this.line.report(
        new FlowbusError(ending.code, `${ending.message} (${plain(url)}; the agent tries again)`),
      );
    }
    return ending;
  }

  private greet(url: string, timeout: number): Promise<Ending | null> {
    return new Promise((resolve) => {
      this.settle = (ending) => {
        this.settle = null;
        resolve(ending);
      };
      this.listener.onDial();
      this.line.connection = new BrokerConnection(url, timeout, this, this.listener);
    });
  }
}

/** Moves the URLs whose `plain` form is in `last` to the end. */
function withLast(urls: string[], last: readonly (string | null)[]): string[] {
  return urls.sort((a, b) => last.indexOf(plain(a)) - last.indexOf(plain(b)));
}
