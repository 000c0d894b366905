/**
 * Every error that flowbus can report, once: the broker, the client, the documents and the tests read this table.
 * The codes are stable, and part of the wire contract. Nothing here may import from Node: browsers load it.
 */

/** Where an error is reported: a wire `error` frame, a `goaway` frame, the client SDK alone, start-up, or HTTP. */
type ErrorPlace = 'wire' | 'goaway' | 'client' | 'start' | 'http';

interface ErrorEntry {
  readonly where: ErrorPlace;
  /** The connection (wire, goaway) or the process (start) ends with it. */
  readonly fatal: boolean;
  /** The same attempt may succeed later, unchanged. */
  readonly retriable: boolean;
  /** What was wrong. */
  readonly summary: string;
  /** What to do about it. */
  readonly remedy: string;
  /** HTTP status, where the broker's HTTP side can answer with this code. */
  readonly httpStatus?: number;
}

/** Errors of one place: the connection or process ends, or one attempt fails; the same may succeed later where that is so for now. */
function errorsOf(where: ErrorPlace) {
  const kind =
    (fatal: boolean, retriable: boolean) =>
    (summary: string, remedy: string, httpStatus?: number): ErrorEntry => ({
      where,
      fatal,
      retriable,
      summary,
      remedy,
      httpStatus,
    });
  return {
    ends: kind(true, false),
    endsForNow: kind(true, true),
    fails: kind(false, false),
    failsForNow: kind(false, true),
  };
}

const wire = errorsOf('wire');
const goaway = errorsOf('goaway');
const client = errorsOf('client');
const start = errorsOf('start');
const http = errorsOf('http');

export const ERRORS = {
  BAD_MAGIC: wire.ends(
    'A frame does not begin with "FLOW".',
    'Send whole frames back to back, and nothing else, in a binary message.',
  ),
  BAD_VERSION: wire.ends(
    'The frame has a version that this side does not speak.',
    'Use a client of protocol version 1.',
  ),
  BAD_SIZE: wire.ends(
    'The sizes in the header contradict each other.',
    'Make total size equal to 40 + topic + extensions + payload.',
  ),
  TRUNCATED: wire.ends(
    'The message ends inside a frame.',
    'Never split a frame over two WebSocket messages.',
  ),
  OVERSIZED: wire.ends(
    'A frame or a message is larger than maxPayload.',
    'Keep frames and batches within the maxPayload of the welcome: no broker allows more than 64 KiB.',
    413,
  ),
  HELLO_REQUIRED: wire.ends(
    'The first frame was not a hello.',
    'Send hello and await welcome before anything else.',
  ),
  FORGED_SENDER: wire.ends(
    'A publish bears a sender number that is not its own.',
    'Use the sender number of the welcome.',
  ),
  UNAUTHORIZED: wire.ends(
    'The token is missing, wrong, expired, or made for another agent.',
    'Obtain a valid token for this agentId, then connect again.',
    401,
  ),
  HELLO_TIMEOUT: wire.endsForNow('No hello came in time.', 'Send hello right after the upgrade.'),
  BAD_HELLO: wire.ends(
    'The hello is malformed, or names a forbidden agentId, type or capability.',
    'Correct the field that the message names.',
  ),

  BAD_TYPE: wire.fails(
    'The frame type is unknown, or does not belong in this direction.',
    'Send only the types that PROTOCOL.md allows a client.',
  ),
  CHECKSUM_MISMATCH: wire.failsForNow(
    'The checksum does not fit the frame.',
    'Send it again. When it stays, compare seed and covered bytes with PROTOCOL.md.',
  ),
  BAD_FLAGS: wire.fails(
    'A flag is unknown, unsupported, or contradicts the extensions, or the lane or encoding does not exist.',
    'Set just the flags that match the frame, a lane of 0 to 4 and an encoding of 0 to 3.',
  ),
  BAD_TOPIC: wire.fails(
    'The topic is malformed.',
    'Use 1 to 16 dot-separated levels without "*", blanks or control characters, 255 bytes at most.',
    400,
  ),
  BAD_PATTERN: wire.fails(
    'The pattern is malformed.',
    'Use "*" or "**" only as whole levels, otherwise follow the rules of topics.',
    400,
  ),
  BAD_UTF8: wire.fails('A text is not valid UTF-8.', 'Encode it as UTF-8.', 400),
  BAD_CONTROL: wire.fails(
    'A control payload does not match its schema.',
    'Compare the field that the message names with PROTOCOL.md.',
    400,
  ),
  BAD_JSON: wire.fails(
    'The text is not a JSON object of a known operation.',
    'Compare the field that the message names with PROTOCOL.md.',
    400,
  ),
  BAD_EXTENSION: wire.fails(
    'The extensions are malformed: out of bounds, repeated, or of a wrong size.',
    'Write each as type, 16-bit length and value, once, within the limits of PROTOCOL.md.',
  ),
  UNKNOWN_EXTENSION: wire.fails(
    'The frame has an unknown extension that may not be ignored.',
    'Leave it out, or use a type of 128 or more if it may be ignored.',
  ),
  UNKNOWN_TOPIC_ID: wire.failsForNow(
    'The topic id was not announced on this connection.',
    'Spell the topic out, and use ids only after their announcement on the same connection.',
  ),
  HELLO_REPEATED: wire.fails(
    'A second hello came on this connection.',
    'Send hello once, and open a new connection to change what it says.',
  ),
  FORBIDDEN_TOPIC: wire.fails(
    'This agent may not publish or subscribe there.',
    'Stay out of reserved topics, and ask for the right in the token where one is needed.',
    403,
  ),
  UNKNOWN_AGENT: wire.failsForNow(
    'Nobody takes this message: no agent has the address, or none subscribes.',
    'Look it up in the directory, or repeat when it is back.',
    404,
  ),
  MAILBOX_FULL: wire.failsForNow(
    'A mailbox that should take this assured message is full.',
    'Repeat it with the same message id when consumers have caught up, or raise the limits of the mailbox.',
    429,
  ),
  JOURNAL_FULL: wire.failsForNow(
    'The journal has no room for this message: its bound is reached, or the disk is full.',
    'Repeat it with the same message id later; give the disk room, or raise journalSize.',
    507,
  ),
  MAILBOX_UNAVAILABLE: wire.failsForNow(
    'The mailbox, or the copy that it must have, cannot be reached at the moment; the message may or may not be stored.',
    'Repeat it with the same message id: a mailbox that has it already stores it once.',
    503,
  ),
  NO_JOURNAL: wire.fails(
    'This broker keeps no journal, and so has no mailboxes.',
    'Start it with --data-dir, where the journal is to lie.',
    501,
  ),
  HISTORY_UNAVAILABLE: wire.fails(
    'This broker keeps no history of topics that the pattern matches.',
    'Start it with --history and a pattern that covers them, such as **, and with links in shared memory; or subscribe without replay.',
    501,
  ),
  RETAINED_FULL: wire.failsForNow(
    'There is no room to retain one more value; nobody got the message.',
    'Clear values that nobody needs by publishing an empty payload with retain, or raise retainedSize.',
    507,
  ),
  NO_MAILBOX: wire.failsForNow(
    'No mailbox takes this assured message.',
    'Connect the agent with { mailbox: true }, or subscribe with { group } or to { capability }, before messages are published.',
    404,
  ),
  LIMIT_REACHED: wire.failsForNow(
    'A limit of this connection or node is used up.',
    'Give something back (subscriptions, connections) or raise the limit that the message names.',
    429,
  ),

  AGENT_REPLACED: goaway.ends(
    'The same agentId connected again, and the newer connection wins.',
    'Give every running agent its own agentId.',
  ),
  HEARTBEAT_TIMEOUT: goaway.endsForNow(
    'Nothing came for three heartbeat intervals.',
    'Connect again, and ping more often than the heartbeat interval.',
  ),
  SHUTTING_DOWN: goaway.endsForNow(
    'The broker is shutting down.',
    'Connect again, to another node if there is one.',
    503,
  ),
  SLOW_READER: goaway.endsForNow(
    'The connection does not read the answers that it asks for.',
    'Read what the broker sends, or ask for less.',
  ),

  TIMEOUT: client.failsForNow(
    'No answer came in time.',
    'Repeat if the work is safe to repeat, or allow a longer timeout.',
    504,
  ),
  CLOSED: client.fails('The agent was closed.', 'Connect a new one.'),
  BUFFER_FULL: client.failsForNow(
    'The buffer for outgoing messages is full.',
    'Await drained() and publish again.',
  ),
  CONNECT_FAILED: client.failsForNow(
    'No broker could be reached.',
    'Check the URLs, and that the broker runs and listens there.',
  ),
  NO_WEBSOCKET: client.fails(
    'This runtime has no WebSocket of its own, as browsers have.',
    "Import 'flowbus' instead of 'flowbus/browser'.",
  ),
  PAYLOAD_TOO_LARGE: client.fails(
    'The message does not fit into maxPayload.',
    'Split it, or send a reference to it: with topic and options a message is 64 KiB at most, less where maxPayload is less.',
    413,
  ),
  BAD_OPTION: client.fails('An option or argument is wrong.', 'Correct what the message names.'),
  DISCONNECTED: client.failsForNow(
    'The connection broke before the answer came.',
    'Repeat once the agent is connected again, if the work is safe to repeat.',
  ),
  NO_LISTENER: client.fails(
    'A message came to the address of this agent, and nobody there listens for the event message.',
    'Listen for message; subscribe({ capability }) gets only what is sent with assured: true.',
  ),
  NO_REPLY: client.fails(
    'A listener has ended without a reply to a request.',
    'Return a value from the listener, or call msg.reply().',
  ),
  MESSAGES_LOST: client.fails(
    'Live messages that publish() had taken did not reach the broker.',
    'Await drain() before close(), and publish with assured: true what must survive a lost connection.',
  ),
  HANDLER_FAILED: client.fails(
    'A message handler threw, here or at the agent that was asked.',
    'Read the cause or the message, and mend the handler.',
  ),

  PORT_IN_USE: start.endsForNow(
    'Another process listens on the port.',
    'Stop that process, or choose another port (--port, FLOWBUS_PORT).',
  ),
  BAD_CONFIG: start.ends('The configuration is wrong.', 'Correct the setting that the message names.'),
  DATA_DIR_UNWRITABLE: start.ends(
    'The data directory cannot be written.',
    'Create it and give it to the user that runs flowbus, or name another.',
  ),
  DATA_DIR_IN_USE: start.endsForNow(
    'Another broker keeps its journals in the data directory.',
    'Stop it, or give each broker a directory of its own.',
  ),
  DATA_DIR_TOO_NEW: start.ends(
    'The data directory has a format that this release cannot read.',
    'Start the release of flowbus that wrote it, or a later one.',
  ),
  NODE_NAME_TAKEN: start.failsForNow(
    'Two nodes of the cluster have the same name.',
    'Give each node a name of its own (node).',
  ),
  MESH_KEY_SHARED: start.failsForNow(
    'Two running nodes have the same mesh key, because one has a copy of the data directory of the other.',
    'Stop the copy, and start it with an empty data directory and a name of its own.',
  ),
  MESH_REFUSED: start.failsForNow(
    'A node of the cluster does not let this one in.',
    'Give all nodes the same meshSecret, and list the peer id of each node in every meshAllow.',
  ),
  MESH_LISTEN_FAILED: start.endsForNow(
    'The mesh cannot listen on its address.',
    'Stop what listens there, or choose another address or port for the mesh.',
  ),
  BAD_NODE_ADDRESS: start.ends(
    'The address of a node is malformed.',
    'Write host:port, or a multiaddr as /ip4/10.0.0.1/tcp/8090.',
  ),
  BAD_IDENTITY: start.ends(
    "The node's identity in the data directory cannot be read or written.",
    'Make the file that the message names readable and writable, or remove it, and the node is another one.',
  ),
  SHARED_MEMORY_FULL: start.ends(
    'The shared memory is too small.',
    'Provide the size that the message names (containers: --shm-size), or run fewer shards or smaller rings.',
  ),
  UNSAFE_LISTEN: start.ends(
    'The broker would listen beyond this machine without authentication.',
    'Configure authSecret, or listen on 127.0.0.1, or allow it explicitly.',
  ),

  FORBIDDEN_ORIGIN: http.fails(
    'This web page may not connect to the broker.',
    'Add its origin to allowedOrigins.',
    403,
  ),
  FORBIDDEN_HOST: http.fails(
    'The Host header names no host that this broker answers to without tokens.',
    'Use a loopback address or the configured host, or add an origin of that host to allowedOrigins, or configure authSecret.',
    403,
  ),
  INTERNAL: http.failsForNow('The broker failed to handle the request.', "Look into the broker's log.", 500),
  NOT_FOUND: http.fails(
    'There is nothing at this path.',
    'Use /v1/publish/…, /v1/subscribe, /v1/agents, /v1/mailboxes, /v1/dead-letters, /v1/cluster, /metrics, /healthz or /readyz.',
    404,
  ),
  MAILBOX_IN_USE: http.fails(
    'The mailbox has consumers, or holds messages.',
    'End its consumers; then remove it with force, which purges its messages.',
    409,
  ),
  METHOD_NOT_ALLOWED: http.fails(
    'The path exists, but not for this method.',
    'Use the method that the Allow header names.',
    405,
  ),
  BAD_CONTENT_ENCODING: http.fails(
    'The body is compressed in a way that the broker cannot unpack.',
    'Send it plain, or with the Content-Encoding gzip or deflate.',
    415,
  ),
  MESH_OFF: http.fails(
    'This node is part of no cluster.',
    'Start it with --join, --mdns or --mesh-port.',
    501,
  ),
  MESH_DOWN: http.failsForNow(
    'The mesh worker of this node is down, or does not answer.',
    'Try again: it is started again by itself, and the log of the node says why it ended.',
    503,
  ),
  CANNOT_RETIRE: http.fails(
    'No other node can take the mailboxes of this one.',
    'Add a node with --data-dir first, or wait until "flowbus cluster" shows enough such nodes alive and not retiring.',
    409,
  ),
  OVERLOADED: http.failsForNow(
    'The broker has too much to do right now.',
    'Try again after the time that the Retry-After header names.',
    503,
  ),
  BAD_UPGRADE: http.fails(
    'The upgrade request is no handshake of WebSocket version 13.',
    'Let a WebSocket client make it: GET, with Upgrade: websocket, Sec-WebSocket-Key and Sec-WebSocket-Version.',
    400,
  ),
  UPGRADE_TIMEOUT: http.failsForNow(
    'The upgrade request did not arrive in time.',
    'Send the whole request at once.',
    408,
  ),
  UPGRADE_TOO_LARGE: http.fails(
    'The upgrade request is too large.',
    'Send fewer or shorter headers, and the token in hello.',
    431,
  ),
} as const;

export type ErrorCode = keyof typeof ERRORS;
