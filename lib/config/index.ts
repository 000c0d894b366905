export { keepNodeName, prepareDataDir } from './data-dir.js';
export {
  type BrokerConfig,
  CONFIG_KEYS,
  type ConfigKey,
  type ConfigName,
  MAX_SHARDS,
} from './keys.js';
export {
  type ConfigSources,
  givenSettings,
  isNamed,
  loadConfig,
  makeConfig,
  OTHER_VARIABLES,
  secretFilesOf,
} from './load.js';
export { isLoopback } from './loopback.js';
export { isInMesh, meshPortOf } from './mesh.js';
export { nearest } from './nearest.js';
export { ConfigError } from './problems.js';
export { SecretFiles } from './secret-files.js';
export {
  authSecretsOf,
  MIN_SECRET_BYTES,
  meshSecretsOf,
  needsTokens,
  SECRET_NAMES,
  type Secrets,
} from './secrets.js';
export { formatDuration, formatSize, parseDuration, parseSize } from './units.js';
