#!/usr/bin/env node
/** The command line. It runs bundle-entry.ts from the bundle that ops/build/programs.ts makes. */
await import(new URL('../../programs/cli/main.js', import.meta.url).href);
