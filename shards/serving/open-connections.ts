/** Connects a shard to its clients through one HTTP server, whose requests may become WebSockets. */
import { isOwnUserOnly } from '../../lib/config/secrets.js';
import { identityOf, termsOf } from '../../lib/security/identity.js';
import { namesIn } from '../../lib/security/name-offer.js';
import { VERIFIED_BY } from '../../lib/security/public-keys.js';
import type { TokenClaims } from '../../lib/security/token.js';
import { avroControl } from '../../lib/wire/avro.js';
import { C } from '../base/telemetry/counters.js';
import type { Submit } from '../tasks/schedules/runner.js';
import { Surveyor } from './admin/survey.js';
import { askBudgets } from './connections/budget-calls.js';
import type { ConnectionContext, TokenCheck } from './connections/context.js';
import { createMailbox } from './connections/empty-mailboxes.js';
import { HttpApi, type HttpApiOptions } from './connections/http/api.js';
import { Gate } from './connections/http/gate.js';
import { HttpRouter, type HttpRouterOptions } from './connections/http/router.js';
import { createHttpServer, type ShardServer } from './connections/http/server.js';
import { InputScheduler } from './connections/input-scheduler.js';
import { submitRun } from './connections/schedule-calls.js';
import { WebSocketAcceptor } from './connections/websocket.js';
import type { Shard, ShardBoot } from './shard.js';

/** The usual time for an HTTP request (ms). Most of it passes in callbacks of Node's streams. */
const REQUEST_TIME = 0.1;

/** Like `TokenCheck`, but it resolves with the token's claims. */
type Verify = (token: Parameters<TokenCheck>[0]) => Promise<TokenClaims>;

export interface ConnectionOptions
  extends Pick<HttpApiOptions, 'telemetry' | 'notReady' | 'journalTrouble' | 'ownFacts' | 'firstRevocations'>,
    HttpRouterOptions {
  /** Null if clients need no token. */
  verify: Verify | null;
  move: ConnectionContext['move'];
  farMachineAnswers: ConnectionContext['farMachineAnswers'];
}

export interface OpenConnections {
  /** The server does not listen. Emit `connection` on it for each socket, or call `listen`. */
  http: ShardServer;
  webSocket: WebSocketAcceptor;
  surveyor: Surveyor;
  /** Submits the run of a schedule with the rights of its owner. */
  submitRun: Submit;
}

/** The parts of a shard that its connections use. */
export function connectionContext(
  { node, slot, config }: Pick<ShardBoot, 'node' | 'slot' | 'config'>,
  shard: Shard,
  { verify, move, farMachineAnswers }: Pick<ConnectionOptions, 'verify' | 'move' | 'farMachineAnswers'>,
): ConnectionContext {
  const { exchange } = shard;
  return {
    node,
    slot,
    maxPayload: config.maxPayload,
    taskAge: config.taskAge,
    maxMessage: config.maxMessage,
    helloTimeout: config.helloTimeout,
    heartbeatInterval: config.heartbeatInterval,
    ownUserOnly: isOwnUserOnly(config),
    archiveAge: config.archiveAge,
    gate: new Gate({
      host: config.host,
      allowedOrigins: config.allowedOrigins,
      secured: verify !== null,
    }),
    guard: shard.guard,
    limiter: shard.limiter,
    tokens: shard.tokens,
    exchange,
    scheduler: new InputScheduler(exchange.cycle),
    sessions: shard.sessions,
    arrivals: shard.arrivals,
    interest: shard.interest,
    barrier: shard.barrier,
    publishing: shard.publishing,
    payloads: shard.payloads,
    consuming: shard.consuming,
    delivery: shard.delivery,
    deadLetterAdmin: shard.deadLetterAdmin,
    mailboxAdmin: shard.mailboxAdmin,
    table: shard.table,
    cluster: shard.cluster,
    queries: shard.queries,
    taskRouter: shard.taskRouter,
    surveyor: new Surveyor(node, shard),
    retirement: (change) => shard.retirement(change),
    replays: shard.replays,
    retained: shard.retained,
    avro: avroControl,
    move,
    farMachineAnswers,
    authorise: verify && tokenCheck(verify, shard, config),
  };
}

function tokenCheck(
  verify: Verify,
  { exchange, guard, tokens }: Shard,
  config: ShardBoot['config'],
): TokenCheck {
  return async (token, agentId) => {
    try {
      const claims = await verify(token);
      const identity = {
        ...identityOf(claims, agentId, termsOf(token!, config)),
        signer: tokens.signers.of(token!),
        publicKey: claims[VERIFIED_BY],
      };
      await guard.admit(identity);
      return tokens.accepted(identity);
    } catch (error) {
      // A client learns its name from a refusal. Its token is good, so no alert should count it.
      if (namesIn(error).length === 0) exchange.counters[C.tokensRefused]++;
      throw error;
    }
  };
}

export function openConnections(boot: ShardBoot, shard: Shard, options: ConnectionOptions): OpenConnections {
  const context = connectionContext(boot, shard, options);
  const { exchange, scheduler } = context;
  shard.tasks.cleanUps.createMailbox = (name) => createMailbox(context, name, undefined);
  shard.tasks.namedBudgets.ask = (request) => askBudgets(context, request);
  const webSocket = new WebSocketAcceptor(context);
  const router = new HttpRouter(new HttpApi(context, { ...options, shards: boot.config.shards }), options);
  const http = createHttpServer(
    (request, response) => router.serve(request, response),
    (request, socket, head) => webSocket.upgrade(request, socket, head),
    {
      first: boot.config.upgradeTimeout,
      occupy: (client) => exchange.tick(client),
      isSpent: (socket) => {
        exchange.tick();
        return scheduler.isSpent(socket);
      },
      defer: (work) => scheduler.defer(work, { callbackTime: REQUEST_TIME }),
    },
  );
  return {
    http,
    webSocket,
    surveyor: context.surveyor,
    submitRun: (template, id) => submitRun(context, template, id),
  };
}
