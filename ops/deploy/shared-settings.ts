/** Checks the settings of cluster.yaml together, so that no node starts with a set that cannot work. */
import { contradictionsOf } from '../../lib/config/contradictions.js';
import { type BrokerConfig, CONFIG_KEYS } from '../../lib/config/keys.js';
import { makeConfig } from '../../lib/config/load.js';
import { meshPortOf } from '../../lib/config/mesh.js';
import { ConfigError } from '../../lib/config/problems.js';

/** The unit's user is not root, and so cannot listen on a lower port. */
const LOWEST_PORT = 1024;

type Settings = Readonly<Record<string, unknown>>;

export interface Mistake {
  readonly setting: string;
  readonly message: string;
}

/** The configuration that all nodes share. Throws ConfigError. */
export function configOf(settings: Settings): BrokerConfig {
  // Some settings are valid only beside these, which each node gets.
  const standIns = {
    dataDir: '.',
    join: ['other:1'],
    authSecret: '-'.repeat(32),
    meshSecret: '+'.repeat(32),
  };
  return makeConfig({ ...settings, ...standIns });
}

/** The loader's remedies name flags, which a file does not have. */
function withoutFlags(message: string): string {
  return message.replace(/--[a-z-]+/g, (word) => CONFIG_KEYS.find(({ flag }) => flag === word)?.name ?? word);
}

function* portMistakes(config: BrokerConfig): Generator<Mistake> {
  for (const setting of ['port', 'meshPort'] as const)
    if ((config[setting] ?? LOWEST_PORT) < LOWEST_PORT)
      yield {
        setting,
        message: `${setting} must be ${LOWEST_PORT} or more, because nodes do not run as root`,
      };
  if (config.meshPort === config.port)
    yield { setting: 'meshPort', message: 'meshPort must differ from port' };
  if (config.meshPort === undefined && config.port > 0 && meshPortOf(config) === 0)
    yield { setting: 'port', message: 'port is too high for the default of meshPort; set meshPort too' };
}

/** Each setting must be valid by itself. */
export function mistakesIn(settings: Settings): Mistake[] {
  try {
    const config = configOf(settings);
    // The defaults follow each host's memory and disk, so only what the file sets can be judged here.
    const contradictions = contradictionsOf(config).filter(({ setting }) => setting in settings);
    return [...portMistakes(config), ...contradictions];
  } catch (error) {
    if (!(error instanceof ConfigError)) throw error;
    return error.problems.map(({ message }) => ({
      setting: message.split(/\W/)[0],
      message: withoutFlags(message),
    }));
  }
}
