/** Decides about a token without a broker. It reads the keys and the rights file with the broker's own parts. */
import type { BrokerConfig } from '../../lib/config/index.js';
import { FlowbusError } from '../../lib/errors.js';
import { identityOf, termsOf } from '../../lib/security/identity.js';
import { Rights } from '../../lib/security/rights.js';
import { NO_RIGHTS_FILE } from '../../lib/security/rights-file.js';
import { reportOf } from '../../lib/security/token-report.js';
import { SecuritySources } from '../../shards/primary/processes/security-sources.js';
import { TokenVerifier } from '../../shards/serving/security/token-verifier.js';
import type { Judge } from './token-explain.js';

export function settingsAsJudge(config: BrokerConfig): Judge {
  return async (token, agentId) => {
    let file = NO_RIGHTS_FILE;
    let failure = 'the provider has not sent its keys in time';
    const ignore = (): void => {};
    const note = (_fields: object, message: string): void => {
      failure = message;
    };
    const log = { debug: ignore, info: ignore, warn: note, error: note };
    const verifier = new TokenVerifier(config);
    const sources = new SecuritySources({ ...config, tlsCertFile: undefined }, log, (message) => {
      if (message.type === 'rights') file = message.file;
      if (message.type === 'keys') verifier.setKeys(message.sets);
    });
    verifier.askForKeys = () => sources.refreshKeys();
    try {
      await sources.start();
      const rights = new Rights(
        identityOf(await verifier.verify(token), agentId, termsOf(token, config)),
        file,
      );
      const refusal = rights.admissionRefusal();
      if (refusal !== null) throw new FlowbusError('UNAUTHORIZED', refusal);
      return reportOf(rights);
    } catch (error) {
      const hasNoKeys = error instanceof FlowbusError && error.code === 'OVERLOADED';
      throw hasNoKeys ? new FlowbusError('CONNECT_FAILED', failure) : error;
    } finally {
      sources.stop();
    }
  };
}
