// Preloaded into a broker. It appends the path of each flush to the file FLUSH_LOG.
// While the file FLUSH_GATE exists, no flush of Node's ends, as on a very slow disk.
const fs = require('node:fs');
const { syncBuiltinESMExports } = require('node:module');

const { FLUSH_LOG, FLUSH_GATE } = process.env;
const POLL = 10;

const paths = new Map();
const { openSync } = fs;
fs.openSync = (path, ...options) => {
  const fd = openSync(path, ...options);
  paths.set(fd, String(path));
  return fd;
};

const note = (fd) => fs.appendFileSync(FLUSH_LOG, `${paths.get(fd)}\n`);

for (const name of ['fsync', 'fdatasync']) {
  const later = fs[name];
  const now = fs[`${name}Sync`];
  fs[name] = (fd, done) => {
    note(fd);
    const pass = () => (fs.existsSync(FLUSH_GATE) ? setTimeout(pass, POLL) : later(fd, done));
    pass();
  };
  fs[`${name}Sync`] = (fd) => {
    note(fd);
    while (fs.existsSync(FLUSH_GATE)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, POLL);
    now(fd);
  };
}
syncBuiltinESMExports();
