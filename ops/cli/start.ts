import { type Command, Option } from 'commander';
import { contradictionsOf } from '../../lib/config/contradictions.js';
import {
  type BrokerConfig,
  CONFIG_KEYS,
  type ConfigKey,
  type ConfigName,
  type ConfigSources,
  givenSettings,
  isInMesh,
  isLoopback,
  isNamed,
  keepNodeName,
  loadConfig,
  needsTokens,
  prepareDataDir,
  SecretFiles,
  secretFilesOf,
} from '../../lib/config/index.js';
import { checkSystem } from '../../lib/config/system.js';
import { formatCount } from '../../lib/config/units.js';
import { FlowbusError } from '../../lib/errors.js';
import { createLogger } from '../../lib/telemetry/log.js';
import { wildcardWarning } from '../../lib/topics/topic.js';
import type { RunningNode } from '../../shards/primary/processes/primary.js';
import { checkoutDataDir } from '../checkout-data.js';
import { FIRST_SHARD } from '../programs.js';
import { dashboardUrl, OPS_ROUTES } from '../routes.js';
import { EXIT_HELP, Exit } from './exit.js';
import { DEFAULT_URL, refuseClientOptions } from './options.js';
import type { Output } from './output.js';
import { shellWord } from './text.js';
import { version } from './version.js';

const EXAMPLES = `
Each setting is a flag, a variable, or a key in the file. A flag overrides a variable, and a variable overrides
the file. Sizes are bytes or have a unit (64KiB). Durations are milliseconds or have a unit (5s).
The log goes to standard error.

SIGTERM, SIGINT and SIGHUP make the broker drain. A further SIGTERM or SIGINT ends it immediately. The same signal
twice within half a second counts as one.

Examples:
  flowbus start
  flowbus start --port 9000 --shards 2
  FLOWBUS_LOG_LEVEL=debug flowbus start --config flowbus.yaml
  flowbus start --host 0.0.0.0 --auth-secret-file secret
  flowbus start --tls-cert-file cert.pem --tls-key-file key.pem
  flowbus start --mesh-port 9081
  flowbus start --port 8082 --join 127.0.0.1:9081
${EXIT_HELP}`;

interface StartOptions extends Readonly<Partial<Record<ConfigName, unknown>>> {
  readonly config?: string;
  readonly json?: boolean;
  readonly acceptMissingJournals?: boolean;
  /** `npm start` sets this. It cannot pass --data-dir, which would override the variable and the file. */
  readonly inCheckout?: boolean;
}

/** Joins the values of a repeated list flag. */
function joined(value: string, before?: string): string {
  return before === undefined ? value : `${before},${value}`;
}

function flagOption(key: ConfigKey): Option {
  const { placeholder, repeats } = key.kind;
  const value = placeholder === 'true|false' ? `[${placeholder}]` : `<${placeholder}>`;
  // A short list of choices is already in the placeholder.
  const allowed = placeholder.includes('|') ? '' : `; ${key.kind.allowed}`;
  const from = `(default: ${key.fallbackText}; env: ${key.env})`;
  const option = new Option(`${key.flag} ${value}`, `${key.description}${allowed} ${from}`);
  return repeats ? option.argParser(joined) : option;
}

/** Collects the sources of settings. Options that are not settings are left out. */
export function sourcesOf(options: StartOptions, env: NodeJS.ProcessEnv): ConfigSources {
  const flags: Partial<Record<ConfigName, unknown>> = {};
  for (const { name } of CONFIG_KEYS) flags[name] = options[name];
  return { flags, env, file: options.config, ...(options.inCheckout && { defaultDataDir: checkoutDataDir }) };
}

/** How the user would type a command here: `npm start` does not put `flowbus` on the path. */
function commandName(): string {
  return process.env.npm_command === undefined ? 'flowbus' : 'npx flowbus';
}

/** Each suggested command has its own agentId, because a second connection would replace the first. */
const TRIALS = [
  { agentId: 'listener-1', right: "--subscribe 'demo.**'", words: "sub 'demo.**'" },
  { agentId: 'speaker-1', right: "--publish 'demo.**'", words: `pub demo.hello '{"hi":1}'` },
  { agentId: 'visitor-1', right: '--admin read', words: 'agents' },
];

/** Shown without authentication, to explain why other machines cannot connect and how to allow them. */
const LOCAL_ONLY = '  access  this machine only; others with --host 0.0.0.0 --auth-secret-file <path>';

/** The banner lines with the --join addresses of this node. */
function meshLines({ meshAddresses }: RunningNode, config: BrokerConfig): string[] {
  if (!isInMesh(config)) return [];
  if (meshAddresses.length === 0) return ['  mesh    not up yet, see the log'];
  const [first, ...others] = meshAddresses;
  return [`  mesh    --join ${first}`, ...others.map((address) => `          --join ${address}`)];
}

function tlsLines({ url }: RunningNode, { tlsCertFile }: BrokerConfig): string[] {
  if (tlsCertFile === undefined) return [];
  return [
    `  tls     ${tlsCertFile}, also for the HTTP API at ${url.replace('wss:', 'https:')}`,
    '          clients need a host that the certificate lists, and --ca-file for a private authority',
  ];
}

function shardsLine({ shards, liveShards: live, unstartedShards: unstarted }: RunningNode): string {
  if (live + unstarted < shards) return `${live} of ${shards}, see the log`;
  return unstarted === 0 ? `${shards}` : `${live} now, up to ${shards} under load`;
}

/** The flags with which `flowbus token` signs for this node, if it can, and the variable that the user must set. */
function signing(config: BrokerConfig, secretFile: string | undefined): { flags?: string; given: string } {
  if (!needsTokens(config)) return { given: '' };
  if (secretFile !== undefined) return { flags: ` --auth-secret-file ${shellWord(secretFile)}`, given: '' };
  if (config.authSecret !== undefined)
    return { flags: '', given: ', with the secret in FLOWBUS_AUTH_SECRET' };
  if (config.issuer !== undefined) return { given: ', with a token of the issuer in FLOWBUS_TOKEN' };
  const { tokenAudience, tokenIssuer } = config;
  const audience = ` --token-audience ${shellWord(tokenAudience!)}`;
  const issuer = tokenIssuer === undefined ? '' : ` --token-issuer ${shellWord(tokenIssuer)}`;
  return {
    flags: ` --signing-key-file "$SIGNING_KEY"${audience}${issuer}`,
    given: ', with the path of a private key in SIGNING_KEY',
  };
}

/** `secretFile` is the path of the auth secret, if that came from a file. */
export function banner(
  node: RunningNode,
  config: BrokerConfig,
  secretFile: string | undefined,
  output: Output,
  command = commandName(),
): string[] {
  const url = node.url === DEFAULT_URL ? '' : ` --url ${node.url}`;
  const secured = needsTokens(config);
  const { flags, given } = signing(config, secretFile);
  const lines = [
    output.bold(`flowbus ${version()} listens on ${node.url}`),
    `  node    ${config.node}`,
    `  shards  ${shardsLine(node)}`,
    ...(config.dataDir === undefined
      ? []
      : [`  journal ${formatCount(node.recovered)} messages recovered from ${config.dataDir}`]),
    ...tlsLines(node, config),
    ...meshLines(node, config),
    ...(secured || !isLoopback(config.host) ? [] : [LOCAL_ONLY]),
    '',
    `Dashboard: ${dashboardUrl(node.url)}`,
    '',
    `Try in another terminal${given}:`,
  ];
  for (const { agentId, right, words } of TRIALS) {
    const token = flags === undefined ? '' : `FLOWBUS_TOKEN=$(${command} token ${agentId} ${right}${flags}) `;
    lines.push(output.cyan(`  ${token}${command} ${words}${url}`));
  }
  return lines;
}

interface SettingWarning {
  readonly setting: ConfigName;
  readonly applies: (config: BrokerConfig) => boolean;
  readonly message: string;
}

/** Settings that are valid, but leave more open than the operator may think. */
const SECURITY_WARNINGS: readonly SettingWarning[] = [
  {
    setting: 'rightsFile',
    applies: (config) => !needsTokens(config) && config.rightsFile !== undefined,
    message:
      'this node requires no tokens, so a client can take any name and get its rights from the rights file: set --auth-secret-file or --jwks-file',
  },
];

export function securityWarnings(config: BrokerConfig): SettingWarning[] {
  return SECURITY_WARNINGS.filter(({ applies }) => applies(config));
}

/** Prepares the data directory, and gives an unnamed node the name that is stored there. */
function settled(loaded: BrokerConfig, named: boolean): BrokerConfig {
  if (loaded.dataDir === undefined) return loaded;
  const dataDir = prepareDataDir(loaded.dataDir);
  return { ...loaded, dataDir, node: named ? loaded.node : keepNodeName(dataDir, loaded.node) };
}

async function start(options: StartOptions, output: Output): Promise<number> {
  // `startNode` checks this too, but by then the data directory would exist.
  checkSystem();
  const sources = sourcesOf(options, process.env);
  const loaded = loadConfig(sources);
  const { logFormat } = loaded;
  const config: BrokerConfig = {
    ...settled(loaded, isNamed(sources)),
    // A script that parses standard output as JSON expects the same of the log, even on a terminal.
    ...(options.json && logFormat === 'auto' && { logFormat: 'json' }),
  };
  // Loaded lazily, so that other commands need neither the broker nor its native modules.
  const { startNode } = await import('../../shards/primary/processes/primary.js');
  const log = createLogger(config);
  for (const warning of config.history.map(wildcardWarning))
    if (warning !== null) log.warn({ setting: 'history' }, warning.message);
  for (const { setting, message } of [...securityWarnings(config), ...contradictionsOf(config)])
    log.warn({ setting }, message);
  const given = givenSettings(sources);
  const node = await startNode(config, log, {
    signals: true,
    dedicated: true,
    acceptMissingJournals: options.acceptMissingJournals,
    adoptsReplicas: !given.includes('replicas'),
    given,
    routes: OPS_ROUTES,
    ...(isInMesh(config) && { mesh: FIRST_SHARD }),
  }).catch((error: unknown) => {
    if (error instanceof FlowbusError && error.code === 'SHUTTING_DOWN') return null;
    throw error;
  });
  // A signal stopped the node while it was starting.
  if (node === null) return Exit.ok;
  const secretFiles = secretFilesOf(sources);
  const watcher = new SecretFiles(secretFiles, loaded, log, (secrets) => node.replaceSecrets(secrets));
  watcher.onOutcome = (hasFailed) => node.reportSecretFiles(hasFailed);
  watcher.follow();
  if (options.json) {
    const { host, port } = node.address;
    const { url, shards, liveShards: live, recovered } = node;
    const ready = {
      event: 'ready',
      url,
      host,
      port,
      node: config.node,
      shards,
      live,
      recovered,
      ...(isInMesh(config) && { mesh: node.meshAddresses }),
      pid: process.pid,
    };
    output.line(JSON.stringify(ready));
  } else for (const line of banner(node, config, secretFiles.authSecret, output)) output.line(line);
  output.flush();
  return node.closed;
}

export function describeStart(command: Command, output: Output, done: (exit: number) => void): void {
  command
    .description('Run a broker on this machine until SIGTERM, SIGINT or SIGHUP.')
    .configureHelp({ showGlobalOptions: false })
    .addOption(new Option('--config <file>', 'YAML file with settings (env: FLOWBUS_CONFIG)'))
    .addOption(new Option('--json', 'one JSON line on standard output when ready, for scripts'))
    .addOption(
      new Option(
        '--accept-missing-journals',
        'start although journal files are missing, and lose their messages',
      ),
    )
    .addOption(new Option('--in-checkout').hideHelp());
  for (const key of CONFIG_KEYS) command.addOption(flagOption(key));
  command.addHelpText('after', EXAMPLES).action(async (_options: unknown, self: Command) => {
    refuseClientOptions(self);
    done(await start(self.optsWithGlobals<StartOptions>(), output));
  });
}
