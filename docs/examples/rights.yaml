# Two teams share one bus. An agent gets the rights of all entries that match it.
agents:
  'red-*':
    publish: ['red.**', 'lobby.${agentId}']
    subscribe: ['red.**', 'lobby.*']
    send: { agents: ['red-*'], capabilities: ['red-*'] }
  'red-worker-*':
    groups: ['red-*']
    capabilities: ['red-*']
    publish: ['!red.jobs.**'] # A worker takes jobs, but hands none out.
  'red-lead':
    admin: ['red.**', '_agent.red-*', '_capability.red-*']

  'blue-*':
    publish: ['blue.**', 'lobby.${agentId}']
    subscribe: ['blue.**', 'lobby.*']
    send: { agents: ['blue-*'], capabilities: ['blue-*'] }
  'blue-worker*':
    groups: ['blue-*']
    capabilities: ['blue-*']

  prometheus:
    admin: read
  operator:
    admin: true

limits:
  agents:
    '*': { messages: 1000/s, bytes: 1MiB/s, connections: 8, subscriptions: 200, mailboxes: 10 }
