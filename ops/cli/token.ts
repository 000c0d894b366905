import { createPrivateKey, type KeyObject } from 'node:crypto';
import { type Command, Option } from 'commander';
import type { BrokerConfig } from '../../lib/config/index.js';
import { FlowbusError } from '../../lib/errors.js';
import type { Grant } from '../../lib/security/grant.js';
import { algorithmOf, KEY_KINDS } from '../../lib/security/public-keys.js';
import { agentIdProblem } from '../../lib/topics/topic.js';
import { MAX_TOKEN } from '../../lib/wire/control.js';
import { CommandError, EXIT_HELP, Exit } from './exit.js';
import { type ClientOptions, parseLife, refuseClientOptions } from './options.js';
import type { Output } from './output.js';
import { shellWord } from './text.js';

/** The flags of the claim. */
interface GrantOptions {
  readonly publish?: string[];
  readonly subscribe?: string[];
  readonly group?: string[];
  readonly sendAgent?: string[];
  readonly sendCapability?: string[];
  readonly capability?: string[];
  readonly quota?: string[];
  readonly resolve?: string[];
  readonly type?: string;
  readonly admin?: string[];
  readonly rate?: string;
}

interface TokenCommandOptions extends GrantOptions {
  readonly expires: number;
  readonly authSecretFile?: string;
  readonly signingKeyFile?: string;
  readonly tokenAudience?: string;
  readonly tokenIssuer?: string;
  readonly config?: string;
  readonly rightsFromFile?: boolean;
  readonly json?: boolean;
}

const DEFAULT_LIFE = 24 * 3_600_000;

/** The broker's file may be valid only with the flags of its start. These overrides pass the checks without them. */
const LONE_NODE = { host: '127.0.0.1', replicas: 1 };

/** Each list of the claim, with its flag and the flag's help. */
const LISTS = [
  ['publish', '--publish', 'topics that it may publish on'],
  ['subscribe', '--subscribe', 'topics that it may subscribe to'],
  ['groups', '--group', 'groups that it may work for'],
  ['send.agents', '--send-agent', 'agents that it may write to'],
  ['send.capabilities', '--send-capability', 'capabilities whose agents it may write to'],
  ['capabilities', '--capability', 'capabilities that it may claim'],
  ['quotas', '--quota', 'quotas that it may use'],
  ['resolve', '--resolve', 'capabilities whose promises it may resolve'],
];

/** The values of --admin that are not patterns. */
const ADMIN_LEVELS = new Map<string, Grant['admin']>([
  ['true', true],
  ['false', false],
  ['read', 'read'],
]);

const EXAMPLES = `
The token is signed with the broker's secret, which must have at least 32 bytes. The secret comes from
--auth-secret-file, FLOWBUS_AUTH_SECRET, FLOWBUS_AUTH_SECRET_FILE or the file of --config.
For a broker with public keys, give the private key with --signing-key-file instead.
The token goes to standard output, alone on its line.

The token allows only what it names. With --rights-from-file it names nothing, and gets what the broker's rights file
grants its agent. A token with only --type, --rate or both gets the rights that the file has for
its agent or type, and else none. Repeat a flag for several patterns. "!pattern" denies, and \${agentId}
stands for the name of the agent. Put such patterns in single quotes.

Examples:
  (umask 077; openssl rand -hex 32 > secret)
  flowbus start --auth-secret-file secret
  flowbus token worker-7 --capability review --auth-secret-file secret --expires 30d
  flowbus token web --send-capability review --auth-secret-file secret
  flowbus token worker-7 --publish 'agent.worker-7.**' --subscribe 'jobs.**' --rate 500/s
  flowbus token red-ops --admin 'red.**' --admin '_agent.red-*' --subscribe 'red.**'
  flowbus token prometheus --admin read
  flowbus token worker-7 --signing-key-file signing.pem --token-audience bus --subscribe 'jobs.*' --group workers
  FLOWBUS_TOKEN=$(flowbus token me --subscribe 'demo.**' --auth-secret-file secret) flowbus sub 'demo.**'
${EXIT_HELP}`;

/** The flags of `flowbus token` that `explain` takes too. */
const EXPLAIN_FLAGS = ['--config', '--auth-secret-file', '--json'];

const EXPLAIN_HELP = `
The broker of --url decides. The token needs no admin right, and no agent is disturbed.
With --config or --auth-secret-file, those settings decide without a broker, and revocations are unknown.
--agent-id checks the name that an agent wants to use. --json prints one JSON object.
The exit code is 0 if the token is accepted, and 1 if it is refused.

Examples:
  flowbus token explain worker.token --url wss://bus.example.com
  kubectl create token worker --audience flowbus | flowbus token explain - --config flowbus.yaml`;

function collect(value: string, before: readonly string[] = []): string[] {
  return [...before, value];
}

function adminOf(values: readonly string[] | undefined): Grant['admin'] {
  const level = values?.find((value) => ADMIN_LEVELS.has(value));
  if (level === undefined) return values;
  if (values?.length === 1) return ADMIN_LEVELS.get(level);
  throw new FlowbusError('BAD_OPTION', `--admin ${level} cannot be combined with another --admin`);
}

/** Returns undefined if no flag names a right. Throws BAD_OPTION. */
async function grantOf(options: GrantOptions): Promise<Grant | undefined> {
  const { publish, subscribe, group: groups, capability: capabilities, type, rate } = options;
  const { sendAgent, sendCapability, quota: quotas, resolve } = options;
  const send = (sendAgent ?? sendCapability) && { agents: sendAgent, capabilities: sendCapability };
  const claim = {
    publish,
    subscribe,
    groups,
    send,
    capabilities,
    quotas,
    resolve,
    type,
    admin: adminOf(options.admin),
    rate,
  };
  if (Object.values(claim).every((value) => value === undefined)) return undefined;
  const { GrantError, parseGrant } = await import('../../lib/security/grant.js');
  try {
    return parseGrant(claim, 'flowbus');
  } catch (error) {
    if (!(error instanceof GrantError)) throw error;
    // The message begins with the place of the mistake, such as flowbus.send.agents.
    throw new FlowbusError(
      'BAD_OPTION',
      error.message.replace(/^flowbus\.(\S+)/, (_, field: string) => flagOf(field)),
    );
  }
}

function flagOf(field: string): string {
  return LISTS.find(([name]) => name === field)?.[1] ?? `--${field}`;
}

/** Throws an error that quotes nothing of the text. */
function parsePrivateKey(text: string): KeyObject {
  if (text.includes('ENCRYPTED')) throw new Error('it has a passphrase; remove that with `openssl pkey`');
  let key: KeyObject;
  try {
    key = createPrivateKey(text);
  } catch {
    throw new Error('it is no private key in PEM');
  }
  if (algorithmOf(key) === null) throw new Error(`it must be ${KEY_KINDS}`);
  return key;
}

/** Throws BAD_CONFIG. */
async function settingsOf(options: TokenCommandOptions): Promise<BrokerConfig> {
  const { loadConfig } = await import('../../lib/config/index.js');
  const { authSecretFile, tokenAudience, tokenIssuer } = options;
  return loadConfig({
    flags: { authSecretFile, tokenAudience, tokenIssuer, ...LONE_NODE },
    env: process.env,
    file: options.config,
    ignoresMesh: true,
  });
}

/** Signs with the private key, or else with the broker's secret. Throws BAD_CONFIG. */
async function sign(
  agentId: string,
  grant: Grant | undefined,
  options: TokenCommandOptions,
): Promise<string> {
  // Loaded lazily, because other commands do not need these modules.
  const [{ signingSecretOf }, { readAs }, { issueToken }] = await Promise.all([
    import('../../lib/config/secrets.js'),
    import('../../lib/config/file-watcher.js'),
    import('../../lib/security/token.js'),
  ]);
  const { signingKeyFile } = options;
  const config = await settingsOf(options);
  const key =
    signingKeyFile === undefined
      ? signingSecretOf(config)
      : await readAs(signingKeyFile, { holds: 'signing key', parse: parsePrivateKey });
  if (key === undefined) {
    throw new FlowbusError(
      'BAD_CONFIG',
      'there is no secret to sign with; give --auth-secret-file or --signing-key-file, or set FLOWBUS_AUTH_SECRET',
    );
  }
  const { tokenAudience: audience, tokenIssuer: issuer } = config;
  return issueToken(key, agentId, { expiresIn: options.expires, grant, audience, issuer });
}

async function token(agentId: string, options: TokenCommandOptions, output: Output): Promise<Exit> {
  const problem = agentIdProblem(agentId);
  if (problem !== null) throw new FlowbusError('BAD_OPTION', `agent ${JSON.stringify(agentId)}: ${problem}`);
  const grant = await grantOf(options);
  if (grant === undefined && !options.rightsFromFile)
    throw new CommandError(
      Exit.usage,
      'BAD_OPTION',
      'a token without rights allows nothing',
      `for a worker, run "flowbus token ${shellWord(agentId)} --capability NAME", and for an asker, "flowbus token ${shellWord(agentId)} --send-capability NAME"; if the rights file grants its rights, add --rights-from-file`,
    );
  const text = await sign(agentId, grant, options);
  if (text.length > MAX_TOKEN)
    throw new FlowbusError(
      'BAD_OPTION',
      `the token would have ${text.length} characters, and a broker accepts ${MAX_TOKEN}; name fewer patterns, or move them to the rights file`,
    );
  const expires = new Date(Date.now() + options.expires).toISOString();
  output.line(options.json ? JSON.stringify({ agentId, token: text, expires, rights: grant }) : text);
  return Exit.ok;
}

export function addToken(program: Command, output: Output, done: (exit: Exit) => void): void {
  const make = async (agentId: string): Promise<void> => {
    refuseClientOptions(command);
    done(await token(agentId, command.optsWithGlobals<TokenCommandOptions>(), output));
  };
  const command: Command = program
    .command('token')
    .summary('make a token for an agent')
    .description('Create a token with which one agent may connect, and name its rights.')
    .configureHelp({ showGlobalOptions: false })
    .argument('<agent>', 'agentId that may use the token')
    .option('--auth-secret-file <path>', 'file that holds the secret')
    .addOption(
      new Option(
        '--signing-key-file <path>',
        'file with a private key in PEM: Ed25519, P-256 or RSA',
      ).conflicts('authSecretFile'),
    )
    .option('--token-audience <aud>', "the token's aud (default: the broker's setting)")
    .option('--token-issuer <iss>', "the token's iss (default: the broker's setting)")
    .option('--config <file>', "the broker's YAML file")
    .addOption(
      new Option('--expires <duration>', 'how long the token is valid, 1s to 365d')
        .argParser(parseLife)
        .default(DEFAULT_LIFE, '24h'),
    );
  for (const [, flag, description] of LISTS) command.option(`${flag} <pattern>`, description, collect);
  command
    .option('--type <type>', 'its only possible agentType')
    .addOption(
      new Option(
        '--admin [right]',
        'true (everything), read, or a pattern whose tasks, schedules, dead letters and mailboxes it manages',
      )
        .preset('true')
        .argParser(collect),
    )
    .option('--rate <rate>', 'the most messages a second, such as 500/s')
    .option('--rights-from-file', "name no rights, because the broker's rights file grants them")
    .option('--json', 'one JSON object, for scripts')
    .addHelpText('after', EXAMPLES)
    .action(make);
  command
    .command('explain')
    .summary('say what a token gets, or why it is refused')
    .description('Say which name and rights a token gets, or why it is refused.')
    .configureHelp({ showGlobalOptions: false })
    .argument(
      '[file]',
      'file with the token, or - for standard input (default: FLOWBUS_TOKEN, else standard input)',
    )
    .addHelpText('after', EXPLAIN_HELP)
    .action(async (file: string | undefined) => {
      // An agent may be called explain. Only a new token has a use for these flags.
      const isMaking = command.options.some(
        (option) =>
          !EXPLAIN_FLAGS.includes(option.long!) &&
          command.getOptionValueSource(option.attributeName()) === 'cli',
      );
      if (isMaking && file === undefined) return make('explain');
      if (isMaking)
        throw new FlowbusError('BAD_OPTION', 'flowbus token explain takes no flags of a new token');
      const options = command.optsWithGlobals<TokenCommandOptions & ClientOptions>();
      const { brokerAsJudge, explainToken } = await import('./token-explain.js');
      const isHere = (options.config ?? options.authSecretFile) !== undefined;
      const judge = isHere
        ? (await import('./token-judge.js')).settingsAsJudge(await settingsOf(options))
        : brokerAsJudge(options);
      done(await explainToken(file, judge, options, output));
    });
}
