import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import * as fc from 'fast-check';
import { usableCores } from '../../../../lib/config/cgroup.js';
import {
  authSecretsOf,
  type BrokerConfig,
  CONFIG_KEYS,
  ConfigError,
  type ConfigSources,
  isInMesh,
  isLoopback,
  isNamed,
  keepNodeName,
  loadConfig,
  makeConfig,
  meshPortOf,
  nearest,
  secretFilesOf,
} from '../../../../lib/config/index.js';
import { signingSecretOf } from '../../../../lib/config/secrets.js';
import { FlowbusError } from '../../../../lib/errors.js';
import { tempDir } from '../../../support/temp-dir.js';

const SECRET = 'a secret of thirty-two bytes ....';

describe('configuration', () => {
  let dir: string;

  before(() => {
    dir = tempDir('config');
  });

  function file(content: string, name = 'flowbus.yaml'): string {
    const path = join(dir, name);
    writeFileSync(path, content);
    return path;
  }

  it('accepts words in any case, and a file saved by PowerShell', () => {
    const path = join(dir, 'utf16.yaml');
    writeFileSync(path, '\uFEFFlogLevel: WARN\r\nfsync: Always\r\n', 'utf16le');
    const { logLevel, fsync, mdns } = loadConfig({ file: path, env: { FLOWBUS_MDNS: 'True' } });
    assert.deepEqual([logLevel, fsync, mdns], ['warn', 'always', true]);
    assert.equal(loadConfig({ flags: { logLevel: 'Warning' } }).logLevel, 'warn');
  });

  it('finds one secret in a file, however an editor has saved it', () => {
    const windows = `\uFEFF${SECRET}\r\n`;
    const utf16 = Buffer.from(windows, 'utf16le');
    const path = join(dir, 'saved');
    for (const saved of [`\r\n${SECRET} \r\n\r\n`, windows, utf16, Buffer.from(utf16).swap16()]) {
      writeFileSync(path, saved);
      assert.deepEqual(authSecretsOf(loadConfig({ flags: { authSecretFile: path } })), [SECRET]);
    }
  });

  it("refuses a secret's file with quotes or a name, and does not show its text", () => {
    const path = join(dir, 'quoted');
    for (const saved of [
      `"${SECRET}"\n`,
      `'${SECRET}'`,
      `SECRET=${SECRET}`,
      `secret=${SECRET}`,
      `authSecret: ${SECRET}`,
      `export AUTH_SECRET="${SECRET}"`,
    ]) {
      writeFileSync(path, saved);
      const message = refused({ flags: { authSecretFile: path } });
      assert.ok(message.includes('keep only the secret') && !message.includes(SECRET), message);
    }
  });

  it('keeps the spaces of a secret that would be too short without them', () => {
    const secret = `${'x'.repeat(31)} `;
    assert.deepEqual(authSecretsOf(loadConfig({ flags: { authSecret: secret } })), [secret]);
  });

  /** Returns the one-line message of the error that these sources cause. */
  function refused(sources: ConfigSources, code = 'BAD_CONFIG'): string {
    let message = '';
    assert.throws(
      () => loadConfig(sources),
      (error: unknown) => {
        assert.ok(error instanceof FlowbusError, String(error));
        assert.equal(error.code, code, error.message);
        message = error.message;
        return true;
      },
    );
    assert.doesNotMatch(message, /[\n\r]/);
    return message;
  }

  it('refuses a file with very many keys in few lines', () => {
    const keys = (length: number) => ({
      env: { FLOWBUS_CONFIG: file(Array.from({ length }, (_, i) => `k${i}: 1\n`).join('')) },
    });
    assert.match(refused(keys(6000)), /more than 5000 entries/);
    assert.throws(() => loadConfig(keys(100)), { message: /^(.+\n){20}.+ 80 more keys are not settings$/ });
  });

  it('has a default for every setting', () => {
    const config = loadConfig({});
    assert.equal(config.host, '127.0.0.1');
    assert.equal(config.port, 8081);
    assert.equal(config.shards, Math.min(60, usableCores()));
    assert.match(config.node, /^node-[0-9a-z]{6}$/);
    assert.equal(config.maxPayload, 65_536);
    assert.equal(config.window, 1_048_576);
    assert.equal(config.backlog, 4_194_304);
    assert.equal(config.stallLimit, 5000);
    assert.equal(config.maxTopics, 131_072);
    assert.equal(config.dataDir, undefined);
    assert.equal(config.authSecret, undefined);
    assert.deepEqual(
      Object.keys(config),
      CONFIG_KEYS.map((key) => key.name),
    );
    assert.ok(Object.isFrozen(config));
  });

  it('gives each setting one flag and one variable', () => {
    for (const { flag, env, description, fallbackText } of CONFIG_KEYS) {
      assert.match(flag, /^--[a-z]+(-[a-z]+)*$/);
      assert.match(env, /^FLOWBUS_[A-Z]+(_[A-Z]+)*$/);
      assert.ok(description.length > 0 && fallbackText.length > 0);
    }
    assert.equal(new Set(CONFIG_KEYS.map((key) => key.flag)).size, CONFIG_KEYS.length);
    assert.equal(new Set(CONFIG_KEYS.map((key) => key.env)).size, CONFIG_KEYS.length);
  });

  it('accepts every default that it would compute', () => {
    for (const key of CONFIG_KEYS) {
      const value = key.fallback();
      if (value !== undefined) assert.deepEqual(key.kind.schema.parse(value), value, key.name);
    }
  });

  it('prefers a flag to a variable, a variable to the file, and the file to the default', () => {
    const path = file('port: 1\nwindow: 128KiB\nstallLimit: 3s\n');
    const config = loadConfig({
      flags: { port: '3', node: undefined },
      env: { FLOWBUS_PORT: '2', FLOWBUS_WINDOW: '256KiB', PATH: '/bin' },
      file: path,
    });
    assert.equal(config.port, 3);
    assert.equal(config.window, 262_144);
    assert.equal(config.stallLimit, 3000);
    assert.equal(config.backlog, 4_194_304);
  });

  it('finds the file through FLOWBUS_CONFIG, and prefers --config', () => {
    const one = file('port: 1001', 'one.yaml');
    const two = file('port: 1002', 'two.yaml');
    assert.equal(loadConfig({ env: { FLOWBUS_CONFIG: one } }).port, 1001);
    assert.equal(loadConfig({ env: { FLOWBUS_CONFIG: one }, file: two }).port, 1002);
  });

  it('understands units in all three sources', () => {
    const path = file('maxPayload: 32KiB\nhelloTimeout: 1.5s\nverifyChecksums: true\nmaxTopics: "2048"\n');
    const config = loadConfig({
      flags: { backlog: '1MiB', upgradeTimeout: '200ms' },
      env: { FLOWBUS_DRAIN_TIMEOUT: '1min', FLOWBUS_ALLOW_UNAUTHENTICATED: '1' },
      file: path,
    });
    assert.equal(config.maxPayload, 32_768);
    assert.equal(config.helloTimeout, 1500);
    assert.equal(config.verifyChecksums, true);
    assert.equal(config.maxTopics, 2048);
    assert.equal(config.backlog, 1_048_576);
    assert.equal(config.upgradeTimeout, 200);
    assert.equal(config.drainTimeout, 60_000);
    assert.equal(config.allowUnauthenticated, true);
  });

  it('names the setting as the user spelled it, the value, and what is allowed', () => {
    assert.equal(
      refused({ flags: { shards: 'many' } }),
      '--shards "many": must be a whole number from 1 to 60',
    );
    assert.equal(
      refused({ env: { FLOWBUS_SHARDS: '61' } }),
      'FLOWBUS_SHARDS "61": must be a whole number from 1 to 60',
    );
    const path = file('shards: 0\n');
    assert.equal(refused({ file: path }), `${path}: shards 0: must be a whole number from 1 to 60`);
    assert.equal(
      refused({ flags: { logLevel: 'loud' } }),
      '--log-level "loud": must be one of trace, debug, info, warn, error, fatal, silent',
    );
    assert.match(
      refused({ env: { FLOWBUS_MAX_PAYLOAD: '64K' } }),
      /^FLOWBUS_MAX_PAYLOAD "64K": must be a size /,
    );
    assert.match(refused({ flags: { port: '' } }), /^--port "": must be a whole number/);
  });

  it('treats an empty variable as unset', () => {
    const env = { FLOWBUS_PORT: '', FLOWBUS_CONFIG: '', FLOWBUS_COLOUR: '', FLOWBUS_OLD_AUTH_SECRET: '' };
    assert.equal(loadConfig({ env }).port, 8081);
    assert.equal(loadConfig({ env, file: file('port: 1\n') }).port, 1);
  });

  it('refuses an empty variable that would turn a protection off', () => {
    for (const name of ['AUTH_SECRET', 'JWKS_URL', 'MESH_SECRET_FILE', 'TLS_KEY_FILE', 'RIGHTS_FILE'])
      assert.match(refused({ env: { [`FLOWBUS_${name}`]: '' } }), new RegExp(`^FLOWBUS_${name}: is empty`));
    const env = { FLOWBUS_AUTH_SECRET: '', FLOWBUS_JWKS_FILE: 'keys.pem', FLOWBUS_TOKEN_AUDIENCE: 'bus' };
    assert.equal(loadConfig({ env }).authSecret, undefined);
  });

  it('needs an audience with public keys', () => {
    for (const flags of [{ jwksFile: 'keys.pem' }, { jwksUrl: 'https://id.example/keys' }])
      assert.match(refused({ flags }), /other services too; set --token-audience/);
  });

  it('needs a secret for the mesh of a node with tokens, also on loopback', () => {
    for (const tokens of [{ authSecret: 's'.repeat(32) }, { jwksFile: 'keys.pem', tokenAudience: 'bus' }]) {
      const flags = { ...tokens, meshPort: 0 };
      assert.match(refused({ flags }), /^the mesh has no secret.*--mesh-secret-file/);
      assert.equal(loadConfig({ flags: { ...flags, meshSecret: 'm'.repeat(32) } }).meshPort, 0);
    }
  });

  it('reports every problem from every source', () => {
    const path = file('shard: 2\nwindow: 1\n');
    const sources = {
      flags: { shards: '0', host: '0.0.0.0' },
      env: { FLOWBUS_COLOUR: 'red', FLOWBUS_FSYNC: 'soon', FLOWBUS_AUTH_SECRET_FILE: '/nowhere' },
      file: path,
    };
    assert.throws(
      () => loadConfig(sources),
      (error: unknown) => {
        assert.ok(error instanceof ConfigError);
        assert.equal(error.code, 'BAD_CONFIG');
        const messages = error.problems.map(({ message }) => message);
        assert.equal(error.message, messages.join('\n'));
        for (const line of messages) assert.doesNotMatch(line, /[\n\r]/);
        const begins = [
          'FLOWBUS_COLOUR: ',
          `${path}: "shard": `,
          '--shards "0": ',
          'FLOWBUS_FSYNC "soon": ',
          `${path}: window 1: `,
          'FLOWBUS_AUTH_SECRET_FILE "/nowhere": ',
        ];
        // No UNSAFE_LISTEN is reported, because the user did intend a secret.
        assert.equal(messages.length, begins.length, error.message);
        begins.forEach((begin, i) => {
          assert.ok(messages[i].startsWith(begin), messages[i]);
        });
        return true;
      },
    );
  });

  it('skips the safety check when a source cannot be read', () => {
    for (const sources of [
      { flags: { host: '0.0.0.0', authSecret: 'short' } },
      { flags: { host: '0.0.0.0', allowUnauthenticated: 'perhaps' } },
      { flags: { host: '0.0.0.0' }, file: join(dir, 'nowhere.yaml') },
    ]) {
      assert.doesNotMatch(refused(sources), /without a token/);
    }
  });

  it('checks a value even where another source wins', () => {
    assert.match(refused({ flags: { port: '1' }, env: { FLOWBUS_PORT: 'x' } }), /^FLOWBUS_PORT "x"/);
  });

  it('refuses each value that is out of range', () => {
    const wrong: [keyof BrokerConfig, unknown][] = [
      ['host', ''],
      ['host', '[::1]'],
      ['host', 'a b'],
      ['host', '1.2.3'],
      ['host', 'http://x'],
      ['port', -1],
      ['port', 65_536],
      ['port', 1.5],
      ['port', '0x50'],
      ['shards', Number.NaN],
      ['node', 'a.b'],
      ['node', '_a'],
      ['node', '*'],
      ['node', 'a b'],
      ['node', ''],
      ['node', 'é'.repeat(33)],
      ['dataDir', ''],
      ['fsync', 'soon'],
      ['maxPayload', 1023],
      ['maxPayload', '65KiB'],
      ['window', '1KiB'],
      ['backlog', '2GiB'],
      ['heartbeatInterval', 99],
      ['resumeWindow', '-1s'],
      ['maxConnections', 0],
      ['maxTopics', 1 << 21],
      ['verifyChecksums', 'maybe'],
      ['authSecret', 'short'],
      ['join', 'node-b'],
      ['join', 'node-b:0'],
      ['join', 'node-b:65536'],
      ['join', '::1:9081'],
      ['join', '10.0.0.7:9081,'],
      ['join', ['/ip4 /tcp']],
      ['meshPort', 65_536],
      ['meshAnnounce', 'http://node-b:9081'],
      ['zone', 'eu 1a'],
      ['zone', '$(ZONE)'],
      ['zone', 'z'.repeat(64)],
      ['announce', 'https://bus-1.example.com'],
      ['announce', 'wss://me@bus-1.example.com'],
      ['meshAllow', 'node-b'],
      ['logFormat', 'xml'],
    ];
    for (const [name, value] of wrong) {
      const key = CONFIG_KEYS.find((candidate) => candidate.name === name);
      assert.ok(key);
      assert.ok(refused({ flags: { [name]: value } }).startsWith(`${key.flag} `), name);
    }
  });

  it('refuses nonsense values for every setting and from every source', () => {
    for (const { name, flag, env, kind } of CONFIG_KEYS) {
      const path = file(`${name}: {}\n`);
      for (const [sources, spelled] of [
        [{ flags: { [name]: '\0' } }, `${flag} `],
        [{ env: { [env]: '\0' } }, `${env} `],
        [{ file: path }, `${path}: ${name} `],
      ] as const) {
        const message = refused(sources);
        assert.ok(message.startsWith(spelled) && message.endsWith(`: must be ${kind.allowed}`), message);
      }
    }
  });

  it('accepts the ends of the ranges', () => {
    const config = makeConfig({
      port: 0,
      shards: 60,
      maxPayload: 16_384,
      resumeWindow: 0,
      host: 'localhost',
    });
    assert.equal(config.port, 0);
    assert.equal(config.shards, 60);
    assert.equal(makeConfig({ host: '::1' }).host, '::1');
    assert.equal(makeConfig({ node: 'é'.repeat(32) }).node.length, 32);
  });

  it('refuses unknown settings in the file, with a guess', () => {
    const path = file('shard: 2\n');
    assert.equal(refused({ file: path }), `${path}: "shard": no such setting; did you mean shards?`);
    assert.match(refused({ file: file('max-payload: 2\n') }), /did you mean maxPayload\?$/);
    assert.match(refused({ file: file('colour: red\n') }), /no such setting; see docs\/settings\.md/);
    assert.match(refused({ file: file('__proto__: 1\n') }), /no such setting/);
    assert.match(refused({ file: file('constructor: 1\n') }), /no such setting/);
  });

  it('says what to do about a removed setting, whatever its value', () => {
    assert.match(refused({ file: file('adminNeedsClaim: true\n') }), /remove it: .*flowbus token --admin/);
    assert.match(refused({ env: { FLOWBUS_ENFORCE_EXPIRY: 'false' } }), /remove it: .*renews the token/);
    assert.match(refused({ env: { FLOWBUS_LINKS: 'auto' } }), /remove it: .*always use shared memory/);
  });

  it('refuses unknown FLOWBUS_ variables, with a guess', () => {
    assert.equal(
      refused({ env: { FLOWBUS_SHARD: '2' } }),
      'FLOWBUS_SHARD: no such setting; did you mean FLOWBUS_SHARDS?',
    );
    assert.match(refused({ env: { FLOWBUS_COLOUR: 'red' } }), /unset it/);
    loadConfig({
      env: {
        FLOWBUS_URL: 'ws://x',
        FLOWBUS_TOKEN: 't',
        FLOWBUS_AGENT_ID: 'a',
        FLOWBUS_WAIT: '1s',
        FLOWBUSY: '1',
      },
    });
  });

  it('ignores the variables that Kubernetes and Docker set for a service named flowbus', () => {
    const config = loadConfig({
      env: {
        FLOWBUS_PORT: 'tcp://10.0.0.1:8081',
        FLOWBUS_SERVICE_HOST: '10.0.0.1',
        FLOWBUS_SERVICE_PORT: '8081',
        FLOWBUS_SERVICE_PORT_WS: '8081',
        FLOWBUS_PORT_8081_TCP: 'tcp://10.0.0.1:8081',
        FLOWBUS_PORT_8081_TCP_ADDR: '10.0.0.1',
        FLOWBUS_MESH_SERVICE_HOST: '10.0.0.2',
        FLOWBUS_MESH_PORT: 'tcp://10.0.0.2:9',
      },
    });
    assert.equal(config.port, 8081);
  });

  it('names the line of a YAML error without quoting it', () => {
    const message = refused({ file: file(`port: 1\nauthSecret: "${SECRET}\n`) });
    assert.match(message, /flowbus\.yaml line \d+: must be YAML: /);
    assert.ok(!message.includes('thirty'), message);
    assert.match(
      refused({ file: file('port: 1\nport: 2\n') }),
      /line 2: must be YAML: its key is there twice/,
    );
    assert.match(refused({ file: file('- 1\n') }), /must be a mapping from settings to values, not a list/);
    assert.match(refused({ file: file('text') }), /must be a mapping/);
    assert.match(refused({ file: file('shards: [1]\n') }), /shards a list: must be/);
    assert.match(refused({ file: file('shards:\n') }), /shards nothing: must be/);
    assert.match(refused({ file: file('node: 12\n') }), /node 12: must be .*, in quotes$/);
    assert.match(refused({ file: file('a: &a [1]\nb: *c\n') }), /must be YAML/);
    assert.equal(loadConfig({ file: file('# nothing\n') }).port, 8081);
  });

  it('refuses a file that YAML would silently misread', () => {
    for (const [text, expected] of [
      [`authSecret: !vault ${SECRET}`, /line 1: .*start of a tag/],
      [`authSecret: !${SECRET.replaceAll(' ', '-')}`, /line 1: .*start of a tag/],
      [`authSecret: *${SECRET.replaceAll(' ', '-')}`, /line 1: .*names no anchor/],
      [`authSecret: “${SECRET}”`, /line 1: .*curly quotes/],
      [`authSecret: \${THE_SECRET_OF_THE_BUS_IN_PRODUCTION}`, /not replaced .* set FLOWBUS_AUTH_SECRET/],
      ['port: 1\n---\nallowUnauthenticated: true', /line 2: .*second document/],
      ['<<: { port: 1 }', /line 1: .*merge keys/],
    ] as const) {
      const message = refused({ file: file(text) });
      assert.match(message, expected);
      assert.ok(!message.includes(SECRET.slice(-8).trim()), message);
    }
  });

  it('ends a comment at a lone carriage return', () => {
    assert.equal(
      loadConfig({ file: file('# bus\rallowUnauthenticated: true\r') }).allowUnauthenticated,
      true,
    );
  });

  it('explains why a file cannot be read', () => {
    const path = join(dir, 'nowhere.yaml');
    assert.equal(
      refused({ file: path }),
      `--config "${path}": must be a readable file, but there is no such file`,
    );
    assert.match(refused({ env: { FLOWBUS_CONFIG: dir } }), /^FLOWBUS_CONFIG ".*": .*it is a directory$/);
    assert.match(refused({ file: file(' '.repeat(1024 * 1024 + 1), 'large') }), /it is larger than/);
  });

  it('reads the secret from a file', () => {
    const path = file(`${SECRET}\n`, 'secret');
    const config = loadConfig({ env: { FLOWBUS_AUTH_SECRET_FILE: path } });
    assert.equal(config.authSecret, SECRET);
    assert.deepEqual(makeConfig(config), config);
    const short = file('too short\n', 'short');
    assert.equal(
      refused({ flags: { authSecretFile: short } }),
      `--auth-secret-file "${short}" (9 bytes): must be a text of 32 to 1,024 bytes`,
    );
    assert.match(
      refused({ flags: { authSecretFile: path }, env: { FLOWBUS_AUTH_SECRET: SECRET } }),
      /^--auth-secret-file ".*": must not be given together with FLOWBUS_AUTH_SECRET$/,
    );
  });

  it('accepts an old secret beside public keys, and signs nothing with it', () => {
    const flags = { oldAuthSecret: SECRET, jwksFile: 'keys.pem', tokenAudience: 'bus' };
    assert.deepEqual(authSecretsOf(loadConfig({ flags })), [SECRET]);
    assert.equal(signingSecretOf(loadConfig({ flags })), undefined);
  });

  it('accepts an old secret together with the current one', () => {
    const old = file(`${SECRET}\n`, 'old-secret');
    for (const name of ['Auth', 'Mesh'] as const) {
      const [secret, secretFile] = [`${name.toLowerCase()}Secret`, `old${name}SecretFile`];
      const config = loadConfig({ flags: { [secret]: `${SECRET}!`, [secretFile]: old } });
      assert.equal(config[`old${name}Secret`], SECRET);
      assert.match(
        refused({ flags: { [secretFile]: old } }),
        /^--old-(auth|mesh)-secret-file: must be given together with the new secret; set --\1-secret-file$/,
      );
      // The settings can stay as they are after a change of secrets.
      for (const path of [join(dir, 'nowhere'), file('', 'empty')])
        assert.equal(loadConfig({ flags: { [secretFile]: path } })[`old${name}Secret`], undefined);
    }
  });

  it('tells which file the secret is from', () => {
    const path = file('authSecretFile: a/secret\n');
    assert.equal(secretFilesOf({ file: path }).authSecret, resolve('a/secret'));
    const env = { FLOWBUS_AUTH_SECRET_FILE: '/b' };
    assert.equal(secretFilesOf({ env, file: path }).authSecret, '/b');
    assert.equal(secretFilesOf({ flags: { authSecretFile: '/c' }, env, file: path }).authSecret, '/c');
    assert.equal(secretFilesOf({ flags: { authSecret: SECRET } }).authSecret, undefined);
  });

  it('names the cause if a shell has put a file in UTF-16 into the variable of a secret', () => {
    const misread = Buffer.from(`\uFEFF${SECRET}`, 'utf16le').toString().replaceAll('\0', '');
    assert.match(refused({ env: { FLOWBUS_AUTH_SECRET: misread } }), /^FLOWBUS_AUTH_SECRET: .*UTF-16/);
  });

  it('never prints a secret', () => {
    assert.equal(
      refused({ env: { FLOWBUS_AUTH_SECRET: 'hunter2' } }),
      'FLOWBUS_AUTH_SECRET (7 bytes): must be a text of 32 to 1,024 bytes',
    );
    assert.doesNotMatch(refused({ file: file('authSecret: 123456\n') }), /123456/);
  });

  it('does not listen beyond this machine without authentication', () => {
    const message = refused({ flags: { host: '0.0.0.0' } }, 'UNSAFE_LISTEN');
    assert.match(message, /^--host "0\.0\.0\.0": .*--auth-secret-file.*--allow-unauthenticated$/);
    assert.match(refused({ env: { FLOWBUS_HOST: 'example.org' } }, 'UNSAFE_LISTEN'), /^FLOWBUS_HOST /);
    refused({ flags: { host: '::' } }, 'UNSAFE_LISTEN');
    assert.equal(loadConfig({ flags: { host: '0.0.0.0', authSecret: SECRET } }).host, '0.0.0.0');
    assert.equal(loadConfig({ flags: { host: '0.0.0.0', allowUnauthenticated: true } }).host, '0.0.0.0');
  });

  it('forms a cluster with join, mdns or meshPort, and derives the default mesh port', () => {
    assert.ok(!isInMesh(makeConfig({ meshAnnounce: ['node-a.example.com:9081'], meshSecret: SECRET })));
    const join = ['10.0.0.7:9081', '[::1]:9081', 'node-b.example.com:1', '/dns4/node-c/tcp/9081'];
    const joining = loadConfig({ env: { FLOWBUS_JOIN: join.join(', ') } });
    assert.deepEqual(joining.join, join);
    assert.deepEqual(loadConfig({ file: file(`join: ${JSON.stringify(join)}\n`) }).join, join.slice());
    for (const [settings, port] of [
      [{ join }, 9081],
      [{ mdns: true, port: 8091 }, 9091],
      [{ mdns: true, port: 0 }, 0],
      [{ mdns: true, port: 65_000 }, 0],
      [{ meshPort: 7000 }, 7000],
      [{ meshPort: 0 }, 0],
    ] as const) {
      const config = makeConfig(settings);
      assert.ok(isInMesh(config));
      assert.equal(meshPortOf(config), port);
    }
  });

  it('requires a mesh secret to listen for nodes on other machines', () => {
    const message = refused({ flags: { meshHost: '0.0.0.0', mdns: true } });
    assert.match(message, /^--mesh-host "0\.0\.0\.0": .* could join the cluster; set --mesh-secret-file/);
    assert.match(
      refused({ env: { FLOWBUS_MESH_HOST: 'node-a', FLOWBUS_MESH_PORT: '0' } }),
      /^FLOWBUS_MESH_HOST "node-a": /,
    );
    const path = file(`${SECRET}\n`, 'mesh-secret');
    const config = loadConfig({ flags: { meshHost: '::', meshSecretFile: path } });
    assert.deepEqual([config.meshSecret, config.meshSecretFile], [SECRET, undefined]);
    assert.equal(config.authSecret, undefined);
    assert.match(
      refused({ flags: { meshSecretFile: path, meshSecret: SECRET } }),
      /^--mesh-secret-file ".*": must not be given together with --mesh-secret$/,
    );
  });

  it('refuses an age without a unit, unless a program passes it', () => {
    for (const { name, env } of CONFIG_KEYS.filter((key) => key.name.endsWith('Age')))
      for (const sources of [
        { file: file(`${name}: 86400\n`) },
        { env: { [env]: '86400' } },
        { flags: { [name]: '86400' } },
      ])
        assert.throws(() => loadConfig(sources), /86400.*needs a unit/);
    assert.equal(makeConfig({ taskAge: 86_400 }).taskAge, 86_400);
  });

  it('refuses a path that begins with ~, and a dot between thousands', () => {
    assert.throws(() => loadConfig({ file: file('dataDir: ~/bus\n') }), /write the whole path/);
    for (const sources of [
      { file: file('mailboxMessages: 10.000\n') },
      { env: { FLOWBUS_MAILBOX_MESSAGES: '10.000' } },
      { flags: { archiveSize: '1.000MiB' } },
    ])
      assert.throws(() => loadConfig(sources), /a dot before three digits/);
    assert.equal(loadConfig({ flags: { archiveSize: '1.5GiB' } }).archiveSize, 1.5 * 2 ** 30);
  });

  it('keeps finished tasks for 30 days, or for taskAge if that is longer', () => {
    const days = (env: Record<string, string>) => loadConfig({ env }).archiveAge / 86_400_000;
    assert.equal(days({}), 30);
    for (const age of ['1h', '1d', '7d']) assert.equal(days({ FLOWBUS_TASK_AGE: age }), 30);
    assert.equal(days({ FLOWBUS_TASK_AGE: '90d' }), 90);
    assert.equal(days({ FLOWBUS_TASK_AGE: '1h', FLOWBUS_ARCHIVE_AGE: '7d' }), 7);
  });

  it('refuses an archiveSize that holds no task, and names a unit', () => {
    assert.match(refused({ env: { FLOWBUS_ARCHIVE_SIZE: '20' } }), /20 bytes hold no task.*20GiB/);
    assert.equal(loadConfig({ env: { FLOWBUS_ARCHIVE_SIZE: '0' } }).archiveSize, 0);
  });

  it('refuses an archiveAge below taskAge', () => {
    const wrong = /^FLOWBUS_ARCHIVE_AGE.*; raise it, or lower --task-age$/;
    assert.match(refused({ env: { FLOWBUS_ARCHIVE_AGE: '23h' } }), wrong);
    assert.match(refused({ env: { FLOWBUS_ARCHIVE_AGE: '2d', FLOWBUS_TASK_AGE: '3d' } }), wrong);
  });

  it('allows two replicas only in a cluster with a data directory', () => {
    const wrong = /^--replicas 2: .*; set --data-dir, and --join or --mesh-port$/;
    for (const flags of [{}, { dataDir: dir }, { meshPort: 0 }])
      assert.match(refused({ flags: { ...flags, replicas: 2 } }), wrong);
    assert.equal(loadConfig({ flags: { dataDir: dir, meshPort: 0, replicas: 2 } }).replicas, 2);
    assert.equal(loadConfig({ flags: {} }).replicas, 1);
  });

  it('knows whether a node was named, and keeps a random name across starts', () => {
    assert.ok(isNamed({ env: { FLOWBUS_NODE: 'node-a' } }));
    assert.ok(!isNamed({ env: { FLOWBUS_NODE: '' } }));
    const dataDir = tempDir('data', dir);
    assert.equal(keepNodeName(dataDir, 'node-b'), 'node-b');
    assert.equal(keepNodeName(dataDir, 'node-c'), 'node-b');
    writeFileSync(join(dataDir, 'node'), 'no name\n');
    assert.throws(() => keepNodeName(dataDir, 'node-d'), {
      code: 'BAD_CONFIG',
      message: /node: must be 1 to/,
    });
  });

  it('recognises loopback addresses', () => {
    for (const host of [
      '127.0.0.1',
      '127.9.9.9',
      '::1',
      '0:0:0:0:0:0:0:1',
      '::ffff:127.0.0.1',
      'LocalHost',
    ]) {
      assert.ok(isLoopback(host), host);
    }
    for (const host of [
      '0.0.0.0',
      '::',
      '10.0.0.1',
      '128.0.0.1',
      '::ffff:10.0.0.1',
      'localhost.evil.org',
      '',
    ]) {
      assert.ok(!isLoopback(host), host);
    }
  });

  it('refuses unknown names in a program', () => {
    const settings = { shard: 1 } as Partial<BrokerConfig>;
    assert.throws(() => makeConfig(settings), {
      code: 'BAD_CONFIG',
      message: /^shard: .* did you mean shards\?$/,
    });
    assert.throws(() => makeConfig({ shards: 0 }), { message: /^shards 0: must be/ });
  });

  it('answers any text in any setting with a configuration or a FlowbusError of one line (long)', async () => {
    const names = CONFIG_KEYS.map((key) => key.name).filter((name) => name !== 'authSecretFile');
    await fc.assert(
      fc.property(fc.constantFrom(...names), fc.string({ unit: 'binary' }), (name, value) => {
        try {
          loadConfig({ flags: { [name]: value, allowUnauthenticated: true } });
        } catch (error) {
          assert.ok(error instanceof FlowbusError);
          assert.doesNotMatch(error.message, /[\n\r\u2028]/);
        }
      }),
    );
  });

  it('suggests only similar names', () => {
    const words = ['shards', 'port', 'host'];
    assert.equal(nearest('shrads', words), 'shards');
    assert.equal(nearest('SHARDS', words), 'shards');
    assert.equal(nearest('prt', words), 'port');
    assert.equal(nearest('prot', words), 'port');
    assert.equal(nearest('colour', words), undefined);
    assert.equal(nearest('', words), undefined);
    assert.equal(nearest('x'.repeat(10_000), words), undefined);
  });
});
