/**
 * Offers the asking tools to the attached program. Every such program can start an MCP server over stdio. That
 * server is a relay to a socket of this process. So the program needs no connection or token of its own.
 */
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { McpServerStdio } from '@agentclientprotocol/sdk';
import { StdioServerTransport, serveStdio } from '@modelcontextprotocol/server/stdio';
import type { Asking } from '../asking.js';
import { askingServer, SERVER } from '../asking-tools.js';
import { STDIO_LIMITS } from '../tools.js';

/** The tools of one session. */
export interface ToolSocket {
  readonly relay: McpServerStdio;
  /** The subtasks of the running turn. */
  asking: Asking | undefined;
  close(): void;
}

const RELAY =
  "const s = require('net').connect(process.argv[1]); process.stdin.pipe(s).pipe(process.stdout); s.on('close', () => process.exit())";
/** A program may start a second relay to probe the server. */
const MAX_RELAYS = 8;

export class ToolSockets {
  /** Only this user can enter it. */
  readonly #folder = mkdtempSync(join(tmpdir(), 'flowbus-'));
  #count = 0;

  constructor() {
    // This shell removes the folder when its input ends, which it does after a `kill -9` too.
    spawn('/bin/sh', ['-c', 'read -r line; rm -rf "$0"', this.#folder], {
      detached: true,
      stdio: ['pipe', 'ignore', 'ignore'],
    }).on('error', () => {});
  }

  async open(): Promise<ToolSocket> {
    const path = join(this.#folder, `${++this.#count}`);
    const sockets = new Set<Socket>();
    const askingOf = (): Asking => {
      if (tools.asking === undefined) throw new Error('Your task has ended, so these tools no longer work.');
      return tools.asking;
    };
    const listener = createServer((socket) => {
      sockets.add(socket);
      socket.on('error', () => {}).on('close', () => sockets.delete(socket));
      serveStdio(() => askingServer(askingOf), {
        transport: new StdioServerTransport(socket, socket, STDIO_LIMITS),
      });
    });
    const tools: ToolSocket = {
      relay: { name: SERVER, command: process.execPath, args: ['-e', RELAY, path], env: [] },
      asking: undefined,
      close: () => {
        listener.close();
        for (const socket of sockets) socket.destroy();
      },
    };
    listener.maxConnections = MAX_RELAYS;
    await once(listener.listen(path), 'listening');
    return tools;
  }

  close(): void {
    rmSync(this.#folder, { recursive: true, force: true });
  }
}
