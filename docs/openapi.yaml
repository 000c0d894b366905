openapi: 3.1.0
info:
  title: flowbus HTTP API
  version: 0.6.0
  summary: Submit durable tasks, schedule them, publish messages, send requests to agents, and operate the bus.
  description: |
    This file describes all routes of the broker. `http.md`, beside it, has examples and the rules that a schema
    cannot express, such as which routes need admin rights.

    - Durations are milliseconds. Times are milliseconds since the Unix epoch, unless a field says otherwise.
    - Later releases may add fields, enum values and error codes. Ignore those that you do not know.
    - The entries of a task's timeline are its events. Names in the API call them steps, as in `steps` and `Step`.
    - Under `/v1`, the broker refuses an unknown query parameter with `BAD_OPTION`.
    - With the tags `tasks`, `schedules` and `messages`, a query parameter of a POST can instead be sent as the header
      `flowbus-<name>`, such as `flowbus-id`. Sending both is `BAD_OPTION`. `header`, `label` and the parameters of
      `shareTask` have no such header.
  license: { name: MIT, identifier: MIT }
servers:
  - url: http://127.0.0.1:8081
    description: A local broker. It serves HTTP on its WebSocket port.
# The empty entry means that a broker may require no token.
security:
  - {}
  - bearerToken: []
  - headerToken: []
tags:
  - name: tasks
    description: Work that the broker stores and gives to a worker. A task has a timeline of events and a result.
  - name: schedules
    description: A schedule submits a task at each due time.
  - name: messages
    description: Publish and subscribe, requests to agents, and large payloads.
  - name: links
    description: Whoever has a link to a task can follow it, and perhaps answer it, without a token.
  - name: agents
    description: The agents, what they do, the messages between them, and their rights.
  - name: dead-letters
    description: A dead letter is a message that left its mailbox without an ack.
  - name: mailboxes
    description: A mailbox stores the messages and tasks of an agent, a group or a capability as jobs.
  - name: work
    description: Summaries of tasks, shared rate limits, and the supervisors of workers.
  - name: cluster
    description: The nodes of a cluster, and moving mailboxes between them.
  - name: recovery
    description: What the bus and its operators do about trouble. Any node takes these calls.
  - name: revocations
    description: A revocation ends the tokens that an agent has so far.
  - name: monitoring
    description: Statistics, metrics, health checks and the dashboard.

paths:
  # Tasks.
  /v1/tasks:
    post:
      operationId: submitTask
      tags: [tasks]
      summary: Submit a task
      description: The body is the task's input. Name the target with either `capability` or `agent`.
      parameters:
        - $ref: '#/components/parameters/capability'
        - $ref: '#/components/parameters/agent'
        - name: id
          in: query
          description: >-
            Names the task with 1 to 128 bytes, and is random by default. The same asker, target and id find the
            same task, so an id makes the request idempotent. With another body they give `TASK_ID_TAKEN`.
          schema: { type: string }
        - $ref: '#/components/parameters/waitForOutcome'
        - $ref: '#/components/parameters/waitForWorker'
        - $ref: '#/components/parameters/deadline'
        - $ref: '#/components/parameters/delay'
        - $ref: '#/components/parameters/priority'
        - $ref: '#/components/parameters/key'
        - $ref: '#/components/parameters/maxAttempts'
        - $ref: '#/components/parameters/retryBase'
        - $ref: '#/components/parameters/retryCap'
        - $ref: '#/components/parameters/conversation'
        - name: after
          in: query
          description: >-
            The id of the turn that this one follows, to edit or regenerate those in between. An empty value starts the
            conversation over.
          schema: { type: string }
        - $ref: '#/components/parameters/tenant'
        - $ref: '#/components/parameters/tenantConcurrency'
        - $ref: '#/components/parameters/replace'
        - $ref: '#/components/parameters/replaceOrder'
        - $ref: '#/components/parameters/replaceWithin'
        - $ref: '#/components/parameters/label'
        - $ref: '#/components/parameters/budgetName'
        - $ref: '#/components/parameters/budgetTokens'
        - $ref: '#/components/parameters/budgetTasks'
        - $ref: '#/components/parameters/header'
        - $ref: '#/components/parameters/signature'
        - name: traceparent
          in: header
          description: A W3C trace context, which the worker receives. It is ignored unless it has 55 characters.
          schema: { type: string }
        - $ref: '#/components/parameters/contentEncoding'
      requestBody: { $ref: '#/components/requestBodies/Payload' }
      responses:
        '200':
          description: The task has ended, and `result` says how. A failed or cancelled task has this status too.
          headers:
            Location: { $ref: '#/components/headers/Location' }
          content:
            application/json:
              schema: { $ref: '#/components/schemas/SubmittedTask' }
        '202':
          description: The task is stored, and has no result yet. It may have an open `question`.
          headers:
            Location: { $ref: '#/components/headers/Location' }
          content:
            application/json:
              schema: { $ref: '#/components/schemas/SubmittedTask' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '402': { $ref: '#/components/responses/BudgetSpent' }
        '404': { $ref: '#/components/responses/NoReceiver' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }
    get:
      operationId: listTasks
      tags: [tasks]
      summary: List tasks
      description: >-
        Lists the tasks that match all given filters, newest first. A client gets the tasks that it submitted.
        An admin gets all tasks within its permissions, including subtasks.
      parameters:
        - $ref: '#/components/parameters/filterState'
        - $ref: '#/components/parameters/filterCapability'
        - $ref: '#/components/parameters/filterAgent'
        - $ref: '#/components/parameters/filterId'
        - $ref: '#/components/parameters/filterIdPrefix'
        - $ref: '#/components/parameters/filterAsker'
        - $ref: '#/components/parameters/filterWorker'
        - $ref: '#/components/parameters/filterConversation'
        - $ref: '#/components/parameters/filterTenant'
        - $ref: '#/components/parameters/filterLabel'
        - $ref: '#/components/parameters/filterSince'
        - $ref: '#/components/parameters/filterUntil'
        - $ref: '#/components/parameters/filterParent'
        - $ref: '#/components/parameters/filterError'
        - $ref: '#/components/parameters/filterSubtasks'
        - $ref: '#/components/parameters/filterHistory'
        - name: turns
          in: query
          description: >-
            Gives only the turns of `conversation` that no edit has replaced. It needs a target, and takes only the filters
            `tenant`, `asker` and `state`. The default is your own turns without a tenant. `counts` covers only the page.
          schema: { type: boolean, default: false }
        - $ref: '#/components/parameters/mine'
        - $ref: '#/components/parameters/cursor'
        - $ref: '#/components/parameters/limit'
      responses:
        '200':
          description: One page of tasks.
          content:
            application/json:
              schema: { $ref: '#/components/schemas/TaskPage' }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }
    delete:
      operationId: deleteTasks
      tags: [tasks]
      summary: Delete finished tasks
      description: >-
        Permanently deletes the finished tasks that a list with these filters shows, with their subtasks and clean-ups.
        If older tasks match too, it is refused unless it has `history`, `since` or `until`. It needs an admin, and
        either filters or `all`. An empty filter is refused, and `state` may name only `done`, `failed` and
        `cancelled`. One request works for about a second, so repeat it with its `cursor` until that is null.
        With `tenant` and no other filter but the target, it also deletes the values of that tenant's promises and states.
        With `tenant` alone, an admin of all topics deletes the tenant's named budgets too.
      parameters:
        - $ref: '#/components/parameters/filterState'
        - $ref: '#/components/parameters/filterCapability'
        - $ref: '#/components/parameters/filterAgent'
        - $ref: '#/components/parameters/filterId'
        - $ref: '#/components/parameters/filterIdPrefix'
        - $ref: '#/components/parameters/filterAsker'
        - $ref: '#/components/parameters/filterWorker'
        - $ref: '#/components/parameters/filterConversation'
        - $ref: '#/components/parameters/filterTenant'
        - $ref: '#/components/parameters/filterLabel'
        - $ref: '#/components/parameters/filterSince'
        - $ref: '#/components/parameters/filterUntil'
        - $ref: '#/components/parameters/filterParent'
        - $ref: '#/components/parameters/filterError'
        - $ref: '#/components/parameters/filterSubtasks'
        - $ref: '#/components/parameters/filterHistory'
        - name: all
          in: query
          description: Selects all finished tasks, in place of filters. Send `true` or leave it out.
          schema: { type: boolean, const: true }
        - $ref: '#/components/parameters/dryRun'
        - name: endedBy
          in: query
          description: Spares the tasks that have ended later. Pass the `countedAt` of a dry run.
          schema: { type: integer, format: int64, minimum: 0 }
        - $ref: '#/components/parameters/cursor'
      responses:
        '200': { $ref: '#/components/responses/Deleted' }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}:
    parameters:
      - $ref: '#/components/parameters/task'
    get:
      operationId: getTask
      tags: [tasks]
      summary: Read a task with its result or question
      parameters:
        - $ref: '#/components/parameters/createdAt'
        - $ref: '#/components/parameters/waitForOutcome'
      responses:
        '200':
          description: The task as it is now, whether or not it has ended.
          content:
            application/json:
              schema: { $ref: '#/components/schemas/TaskOutcome' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }
    delete:
      operationId: deleteTask
      tags: [tasks]
      summary: Delete one finished task
      description: >-
        Permanently deletes the task, its subtasks and clean-ups, and earlier tasks with the same address. It needs an
        admin, and is refused with `TASK_OPEN` while the task, its parent or a task below it is open or stopped.
        A task below it that is beyond the admin's rights gives `FORBIDDEN`.
      parameters:
        - $ref: '#/components/parameters/dryRun'
      responses:
        '200': { $ref: '#/components/responses/Deleted' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}/steps:
    parameters:
      - $ref: '#/components/parameters/task'
    get:
      operationId: listTaskSteps
      tags: [tasks]
      summary: Read the events of a task
      parameters:
        - $ref: '#/components/parameters/createdAt'
        - name: after
          in: query
          description: Returns the events after the one with this number. Pass the `after` of the previous page.
          schema: { type: integer, minimum: 0, default: 0 }
        - $ref: '#/components/parameters/only'
        - name: wait
          in: query
          description: How long to wait for an event if the page would be empty and the task is open.
          schema: { type: integer, minimum: 0, maximum: 3600000, default: 0 }
      responses:
        '200':
          description: One page of events, oldest first.
          content:
            application/json:
              schema: { $ref: '#/components/schemas/StepPage' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}/input:
    parameters:
      - $ref: '#/components/parameters/task'
    get:
      operationId: getTaskInput
      tags: [tasks]
      summary: Read the input of a task
      description: The input is the payload that the task was submitted with.
      parameters:
        - $ref: '#/components/parameters/createdAt'
        - name: history
          in: query
          description: Also returns the input of a task that is done.
          schema: { type: boolean, default: false }
      responses:
        '200':
          description: The task and its input.
          content:
            application/json:
              schema: { $ref: '#/components/schemas/TaskInput' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}/events:
    parameters:
      - $ref: '#/components/parameters/task'
    get:
      operationId: followTask
      tags: [tasks]
      summary: Follow a task
      description: Sends each event of the task as a server-sent event.
      parameters:
        - name: after
          in: query
          description: Starts after the server-sent event with this id, or after the task's event with this number.
          schema: { type: string, default: '0' }
        - $ref: '#/components/parameters/only'
        - name: live
          in: query
          description: Sends text as the worker writes it. Otherwise text arrives when it is stored, within a few seconds.
          schema: { type: boolean, default: false }
        - $ref: '#/components/parameters/lastEventIdHeader'
        - $ref: '#/components/parameters/accessToken'
      responses:
        '200':
          description: >-
            A stream that ends after the task's last event. The schema describes the data of one server-sent event.
          headers:
            Flowbus-Error: { $ref: '#/components/headers/FlowbusError' }
          content:
            text/event-stream:
              schema: { $ref: '#/components/schemas/TaskEvent' }
        '204':
          description: The task has ended, and no event is left to send. This stops an EventSource from reconnecting.
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}/answer:
    parameters:
      - $ref: '#/components/parameters/task'
    post:
      operationId: answerQuestion
      tags: [tasks]
      summary: Answer the open question of a task
      description: The body is the answer.
      parameters:
        - name: question
          in: query
          description: >-
            The `n` of the question. It is optional only for a task's first question. The refusal `NO_QUESTION` shows the open
            question.
          schema: { type: integer, minimum: 1 }
        - $ref: '#/components/parameters/changeId'
        - $ref: '#/components/parameters/signature'
        - $ref: '#/components/parameters/contentEncoding'
      requestBody: { $ref: '#/components/requestBodies/Payload' }
      responses:
        '200': { $ref: '#/components/responses/TaskChanged' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}/note:
    parameters:
      - $ref: '#/components/parameters/task'
    post:
      operationId: sendNote
      tags: [tasks]
      summary: Send a note to a task's worker
      description: >-
        The body is the note. The task must be open. The note is only stored: if the handler returns without reading the
        last notes, the task's `unreadNotes` counts them.
      parameters:
        - $ref: '#/components/parameters/changeId'
        - $ref: '#/components/parameters/signature'
        - $ref: '#/components/parameters/contentEncoding'
      requestBody: { $ref: '#/components/requestBodies/Payload' }
      responses:
        '200': { $ref: '#/components/responses/TaskChanged' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}/cancel:
    parameters:
      - $ref: '#/components/parameters/task'
    post:
      operationId: cancelTask
      tags: [tasks]
      summary: Cancel a task and its subtasks
      description: A task that has already ended stays as it is, and the response has `duplicate`.
      responses:
        '200': { $ref: '#/components/responses/TaskChanged' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}/retry:
    parameters:
      - $ref: '#/components/parameters/task'
    post:
      operationId: retryTask
      tags: [tasks]
      summary: Run a failed or cancelled task again
      description: A budget replaces the task's earlier limit, or that of its named budget. What the task has used so far still counts.
      parameters:
        - name: fresh
          in: query
          description: Makes a durable handler ignore the checkpoints and answers of earlier attempts.
          schema: { type: boolean, default: false }
        - $ref: '#/components/parameters/failedSteps'
        - $ref: '#/components/parameters/elsewhere'
        - $ref: '#/components/parameters/budgetName'
        - $ref: '#/components/parameters/budgetTokens'
        - $ref: '#/components/parameters/budgetTasks'
        - $ref: '#/components/parameters/changeId'
      responses:
        '200': { $ref: '#/components/responses/TaskChanged' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '402': { $ref: '#/components/responses/BudgetSpent' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}/fork:
    parameters:
      - $ref: '#/components/parameters/task'
    post:
      operationId: forkTask
      tags: [tasks]
      summary: Fork a task at an event
      description: >-
        The fork gets the input and the options of the task, and its events and finished subtasks before the cut. The
        task stays as it is. The answer has the record of the fork.
      parameters:
        - name: before
          in: query
          required: true
          description: The number of the first event that the fork does not get.
          schema: { type: integer, minimum: 1 }
        - name: id
          in: query
          description: The id of the fork. The same id and `before` find the same fork. The default is random.
          schema: { type: string, minLength: 1, maxLength: 128 }
      responses:
        '200': { $ref: '#/components/responses/TaskChanged' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}/wake:
    parameters:
      - $ref: '#/components/parameters/task'
    post:
      operationId: wakeTask
      tags: [tasks]
      summary: Wake a suspended task
      description: >-
        Ends the task's earliest sleep, or else lets its question time out. Only admins of the task's mailbox may
        call it.
      parameters:
        - $ref: '#/components/parameters/changeId'
      responses:
        '200': { $ref: '#/components/responses/TaskChanged' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}/share:
    parameters:
      - $ref: '#/components/parameters/task'
    post:
      operationId: shareTask
      tags: [tasks]
      summary: Make a link to a task
      description: The link shows the task in a browser, without a token.
      parameters:
        - name: answer
          in: query
          description: Lets whoever has the link answer the open question, or else the next.
          schema: { type: boolean, default: false }
        - name: ttl
          in: query
          description: How long the link is valid. The default is 7 days, and the maximum is 30 days.
          schema: { type: integer, format: int64, minimum: 1, maximum: 2592000000, default: 604800000 }
      requestBody:
        description: The link's secret, which makes the request idempotent. Without a body, the broker chooses one.
        content:
          text/plain:
            schema: { type: string, pattern: '^[0-9a-f]{32}$' }
      responses:
        '200':
          description: The link.
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Link' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/tasks/{task}/unshare:
    parameters:
      - $ref: '#/components/parameters/task'
    post:
      operationId: unshareTask
      tags: [tasks]
      summary: Withdraw one or all links to a task
      requestBody:
        description: The URL or path of the link. Without a body, all links to the task are withdrawn.
        content:
          text/plain:
            schema: { type: string }
      responses:
        '200':
          description: The links no longer work.
          content:
            application/json:
              schema: { $ref: '#/components/schemas/Withdrawal' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownTask' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  # Schedules.
  /v1/promises/{name}:
    parameters:
      - name: name
        in: path
        required: true
        description: The name of the promise, of up to 512 bytes. It may contain slashes.
        schema: { type: string }
    post:
      operationId: resolvePromise
      tags: [tasks]
      summary: Give a promise its value
      description: >-
        The body is the value, of up to 60 KiB. Each task of the target that waits for the name gets it, now or within
        `ttl`. Another value gives `NAME_TAKEN`. Give either `capability` or `agent`. It needs the right `resolve`, or an admin of the
        target.
      parameters:
        - $ref: '#/components/parameters/capability'
        - $ref: '#/components/parameters/agent'
        - name: tenant
          in: query
          description: Only this tenant's tasks get the value. Without it, only the tasks without a tenant do.
          schema: { type: string }
        - name: allTenants
          in: query
          description: All tasks get the value, whatever their tenant.
          schema: { type: boolean, default: false }
        - name: ttl
          in: query
          description: How long the value stays for tasks that wait later.
          schema: { type: integer, format: int64, minimum: 1, maximum: 31622400000, default: 604800000 }
        - name: id
          in: query
          description: A repeat with the `id` of the stored value is not reported as a duplicate.
          schema: { type: string }
        - $ref: '#/components/parameters/waitForWorker'
        - $ref: '#/components/parameters/contentEncoding'
      requestBody: { $ref: '#/components/requestBodies/Payload' }
      responses:
        '200':
          description: The promise has a value, and that value is stored.
          content:
            application/json:
              schema:
                type: object
                required: [duplicate, expiresAt]
                properties:
                  duplicate: { type: boolean, description: An earlier request has given the promise the same value. }
                  expiresAt: { type: integer, format: int64, description: When the stored value expires. }
                  warning: { type: string, description: Says that the body is almost JSON. }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NoReceiver' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/states:
    parameters:
      - $ref: '#/components/parameters/capability'
      - $ref: '#/components/parameters/agent'
      - $ref: '#/components/parameters/stateTenant'
      - $ref: '#/components/parameters/stateOwner'
      - $ref: '#/components/parameters/stateTask'
    get:
      operationId: listStates
      tags: [tasks]
      summary: List the shared states of a place
      description: Name the place with `capability`, `agent` or `task`.
      parameters:
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: One page of the states that have entries, ordered by name.
          content:
            application/json:
              schema:
                type: object
                required: [states, cursor]
                properties:
                  states:
                    type: array
                    items:
                      type: object
                      required: [name, entries]
                      properties:
                        name: { type: string }
                        entries: { type: integer }
                  cursor: { $ref: '#/components/schemas/Cursor' }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/states/{name}:
    parameters:
      - name: name
        in: path
        required: true
        description: The name of the state, of up to 128 bytes.
        schema: { type: string }
      - $ref: '#/components/parameters/capability'
      - $ref: '#/components/parameters/agent'
      - $ref: '#/components/parameters/stateTenant'
      - $ref: '#/components/parameters/stateOwner'
      - $ref: '#/components/parameters/stateTask'
    get:
      operationId: showState
      tags: [tasks]
      summary: Read or watch a shared state
      description: With `key` it gives that entry, or `NOT_FOUND`. Otherwise it gives the present entries, and then the changes.
      parameters:
        - name: key
          in: query
          description: The key of one entry.
          schema: { type: string }
        - name: prefix
          in: query
          description: Selects the keys that begin with this.
          schema: { type: string }
        - $ref: '#/components/parameters/cursor'
        - name: watch
          in: query
          description: With a cursor, waits up to 5 s for a change.
          schema: { type: boolean, default: false }
      responses:
        '200':
          description: One entry, or a page.
          content:
            application/json:
              schema:
                oneOf:
                  - $ref: '#/components/schemas/StateEntry'
                  - $ref: '#/components/schemas/StatePage'
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }
    post:
      operationId: setStateEntry
      tags: [tasks]
      summary: Set an entry of a shared state
      description: The body is the value, of up to 45 KiB.
      parameters:
        - name: key
          in: query
          required: true
          description: The key of the entry, of up to 512 bytes.
          schema: { type: string }
        - name: id
          in: query
          description: For ten minutes, a repeat with this id changes nothing. Another write with it gives `NAME_TAKEN`.
          schema: { type: string }
        - name: ifVersion
          in: query
          description: Gives `STATE_CHANGED` unless the entry has this version. 0 means that there is no entry.
          schema: { type: integer, format: int64, minimum: 0 }
        - name: ttl
          in: query
          description: Deletes the entry after this time.
          schema: { type: integer, format: int64, minimum: 1, maximum: 31622400000 }
        - $ref: '#/components/parameters/contentEncoding'
      requestBody: { $ref: '#/components/requestBodies/Payload' }
      responses:
        '200':
          description: The write is stored.
          content:
            application/json:
              schema: { $ref: '#/components/schemas/StateWrite' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }
    delete:
      operationId: deleteStateEntry
      tags: [tasks]
      summary: Delete an entry of a shared state
      parameters:
        - name: key
          in: query
          required: true
          description: The key of the entry, of up to 512 bytes.
          schema: { type: string }
        - name: id
          in: query
          description: For ten minutes, a repeat with this id changes nothing. Another write with it gives `NAME_TAKEN`.
          schema: { type: string }
        - name: ifVersion
          in: query
          description: Gives `STATE_CHANGED` unless the entry has this version. 0 means that there is no entry.
          schema: { type: integer, format: int64, minimum: 0 }
      responses:
        '200':
          description: The write is stored.
          content:
            application/json:
              schema: { $ref: '#/components/schemas/StateWrite' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/schedules:
    get:
      operationId: listSchedules
      tags: [schedules]
      summary: List schedules, ordered by name
      parameters:
        - name: name
          in: query
          description: Selects the schedules with this name.
          schema: { type: string }
        - name: tenant
          in: query
          description: Selects the schedules of this tenant.
          schema: { type: string }
        - $ref: '#/components/parameters/filterCapability'
        - $ref: '#/components/parameters/filterAgent'
        - $ref: '#/components/parameters/filterOwner'
        - $ref: '#/components/parameters/cursor'
        - $ref: '#/components/parameters/limit'
      responses:
        '200':
          description: One page of schedules.
          content:
            application/json:
              schema: { $ref: '#/components/schemas/SchedulePage' }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/schedules/{name}:
    parameters:
      - $ref: '#/components/parameters/scheduleName'
    post:
      operationId: setSchedule
      tags: [schedules]
      summary: Create or replace a schedule
      description: >-
        The body is the input of each task that the schedule submits. Give either `capability` or `agent`, and either
        `cron` or `every`. A replaced schedule keeps its runs, and stays paused if it was.
      parameters:
        - $ref: '#/components/parameters/capability'
        - $ref: '#/components/parameters/agent'
        - name: cron
          in: query
          description: A pattern of five fields such as `0 3 * * *`, of six with leading seconds, or a name such as `@daily`.
          schema: { type: string }
        - name: timeZone
          in: query
          description: The time zone of `cron`, such as `Europe/Berlin`. The default is UTC. It is refused with `every`.
          schema: { type: string }
        - name: every
          in: query
          description: The interval between two runs, from a second to a year.
          schema: { type: integer, format: int64, minimum: 1000, maximum: 31622400000 }
        - name: overlap
          in: query
          description: Submits a run even while the previous one is open. Otherwise that run is skipped.
          schema: { type: boolean, default: false }
        - $ref: '#/components/parameters/waitForWorker'
        - $ref: '#/components/parameters/deadline'
        - $ref: '#/components/parameters/delay'
        - $ref: '#/components/parameters/priority'
        - $ref: '#/components/parameters/key'
        - $ref: '#/components/parameters/maxAttempts'
        - $ref: '#/components/parameters/retryBase'
        - $ref: '#/components/parameters/retryCap'
        - $ref: '#/components/parameters/conversation'
        - $ref: '#/components/parameters/tenant'
        - $ref: '#/components/parameters/tenantConcurrency'
        - $ref: '#/components/parameters/replace'
        - $ref: '#/components/parameters/replaceOrder'
        - $ref: '#/components/parameters/replaceWithin'
        - $ref: '#/components/parameters/label'
        - $ref: '#/components/parameters/budgetName'
        - $ref: '#/components/parameters/budgetTokens'
        - $ref: '#/components/parameters/budgetTasks'
        - $ref: '#/components/parameters/header'
        - $ref: '#/components/parameters/signature'
        - $ref: '#/components/parameters/contentEncoding'
      requestBody: { $ref: '#/components/requestBodies/Payload' }
      responses:
        '200': { $ref: '#/components/responses/ScheduleFound' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NoReceiver' }
        '409': { $ref: '#/components/responses/ScheduleConflict' }
        default: { $ref: '#/components/responses/OtherError' }
    get:
      operationId: getSchedule
      tags: [schedules]
      summary: Read a schedule and its last runs
      parameters:
        - $ref: '#/components/parameters/filterCapability'
        - $ref: '#/components/parameters/filterAgent'
        - $ref: '#/components/parameters/filterOwner'
      responses:
        '200': { $ref: '#/components/responses/ScheduleFound' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownSchedule' }
        default: { $ref: '#/components/responses/OtherError' }
    delete:
      operationId: deleteSchedule
      tags: [schedules]
      summary: Delete a schedule
      description: The response has the schedule as it was.
      parameters:
        - $ref: '#/components/parameters/filterCapability'
        - $ref: '#/components/parameters/filterAgent'
        - $ref: '#/components/parameters/filterOwner'
      responses:
        '200': { $ref: '#/components/responses/ScheduleFound' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownSchedule' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/schedules/{name}/pause:
    parameters:
      - $ref: '#/components/parameters/scheduleName'
    post:
      operationId: pauseSchedule
      tags: [schedules]
      summary: Pause a schedule
      parameters:
        - $ref: '#/components/parameters/filterCapability'
        - $ref: '#/components/parameters/filterAgent'
        - $ref: '#/components/parameters/filterOwner'
      responses:
        '200': { $ref: '#/components/responses/ScheduleFound' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownSchedule' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/schedules/{name}/resume:
    parameters:
      - $ref: '#/components/parameters/scheduleName'
    post:
      operationId: resumeSchedule
      tags: [schedules]
      summary: Resume a paused schedule
      parameters:
        - $ref: '#/components/parameters/filterCapability'
        - $ref: '#/components/parameters/filterAgent'
        - $ref: '#/components/parameters/filterOwner'
      responses:
        '200': { $ref: '#/components/responses/ScheduleFound' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownSchedule' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/schedules/{name}/run:
    parameters:
      - $ref: '#/components/parameters/scheduleName'
    post:
      operationId: runSchedule
      tags: [schedules]
      summary: Submit the task of a schedule now
      description: This also works while the schedule is paused. The response has the new `task`.
      parameters:
        - $ref: '#/components/parameters/filterCapability'
        - $ref: '#/components/parameters/filterAgent'
        - $ref: '#/components/parameters/filterOwner'
        - name: id
          in: query
          description: 1 to 48 bytes that make the request idempotent. It is random by default.
          schema: { type: string }
      responses:
        '200': { $ref: '#/components/responses/ScheduleFound' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownSchedule' }
        '409': { $ref: '#/components/responses/ScheduleConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  # Messages and requests.
  /v1/publish/{topic}:
    post:
      operationId: publishMessage
      tags: [messages]
      summary: Publish a message
      description: >-
        The body is the message's payload. `id`, `delay`, `maxAttempts`, `retryBase` and `retryCap` need `assured`.
      parameters:
        - $ref: '#/components/parameters/topic'
        - $ref: '#/components/parameters/priority'
        - $ref: '#/components/parameters/key'
        - name: ttl
          in: query
          description: The message's time to live, up to a day.
          schema: { type: integer, minimum: 1, maximum: 86400000 }
        - name: retain
          in: query
          description: Keeps the message as the topic's last value. With an empty body, it clears that value.
          schema: { type: boolean, default: false }
        - name: assured
          in: query
          description: Stores the message in every matching mailbox before the broker responds.
          schema: { type: boolean, default: false }
        - name: id
          in: query
          description: >-
            1 to 64 bytes that make the request idempotent. With another topic or body, it gives `NAME_TAKEN`.
            It is random by default.
          schema: { type: string }
        - name: delay
          in: query
          description: Postpones the first delivery by up to 7 days. It must be less than `ttl`.
          schema: { type: integer, minimum: 1, maximum: 604800000 }
        - $ref: '#/components/parameters/maxAttempts'
        - $ref: '#/components/parameters/retryBase'
        - $ref: '#/components/parameters/retryCap'
        - $ref: '#/components/parameters/contentEncoding'
      requestBody: { $ref: '#/components/requestBodies/Payload' }
      responses:
        '200':
          description: The assured message is stored.
          content:
            application/json:
              schema: { $ref: '#/components/schemas/StoredMessage' }
        '202':
          description: The live message is accepted. That does not mean that anyone received it.
          content:
            application/json:
              schema: { $ref: '#/components/schemas/AcceptedMessage' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NoReceiver' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/subscribe:
    get:
      operationId: subscribe
      tags: [messages]
      summary: Receive messages as server-sent events
      parameters:
        - name: pattern
          in: query
          required: true
          description: The topics to receive. The level `*` matches exactly one level, and `**` matches zero or more.
          schema: { type: array, items: { type: string }, minItems: 1, maxItems: 64 }
        - name: whenSlow
          in: query
          description: >-
            What happens while you are behind. `hold` applies backpressure to publishers, `skip` drops messages, and
            `latest` keeps the newest message of each topic. With `replay` or `since`, only `hold` is allowed.
          schema: { type: string, enum: [hold, skip, latest], default: hold }
        - name: replay
          in: query
          description: Starts with this many of the latest messages in the broker's history.
          schema: { type: integer, minimum: 0 }
        - name: since
          in: query
          description: Starts with the history of this many milliseconds. It cannot be combined with `replay`.
          schema: { type: integer, format: int64, minimum: 0 }
        - name: lastEventId
          in: query
          description: Resumes a stream with `replay` or `since` after the server-sent event with this id.
          schema: { type: string }
        - $ref: '#/components/parameters/lastEventIdHeader'
        - $ref: '#/components/parameters/accessToken'
      responses:
        '200':
          description: >-
            A stream that lasts until the client disconnects. The schema describes the data of one server-sent event.
          headers:
            Flowbus-Error: { $ref: '#/components/headers/FlowbusError' }
          content:
            text/event-stream:
              schema: { $ref: '#/components/schemas/SubscriptionEvent' }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/request/{agent}:
    post:
      operationId: sendRequest
      tags: [messages]
      summary: Send a request and wait for the reply
      description: The body is the request's payload. The broker stores no request, so submit slow work as a task.
      parameters:
        - name: agent
          in: path
          required: true
          description: The `agentId` of an agent that is online.
          schema: { type: string }
        - name: timeout
          in: query
          description: How long to wait for the reply.
          schema: { type: integer, minimum: 1, maximum: 3600000, default: 5000 }
        - $ref: '#/components/parameters/priority'
        - $ref: '#/components/parameters/contentEncoding'
      requestBody: { $ref: '#/components/requestBodies/Payload' }
      responses:
        '200': { $ref: '#/components/responses/RawPayload' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NoReceiver' }
        '502': { $ref: '#/components/responses/AgentFailed' }
        '504': { $ref: '#/components/responses/NoReply' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/payloads/{address}:
    get:
      operationId: downloadPayload
      tags: [messages]
      summary: Download a large payload
      parameters:
        - name: address
          in: path
          required: true
          description: The `payload.address` of a message, a dead letter, or a task's event or input.
          schema: { type: string }
        - $ref: '#/components/parameters/accessToken'
      responses:
        '200': { $ref: '#/components/responses/RawPayload' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '410': { $ref: '#/components/responses/PayloadGone' }
        default: { $ref: '#/components/responses/OtherError' }

  # Links to a task. The link is the secret, so these routes take no token.
  /v1/links/{link}:
    parameters:
      - $ref: '#/components/parameters/link'
    get:
      operationId: getLinkPage
      tags: [links]
      summary: Open the page of a shared task
      description: The page is the same for all links. It ignores parameters, and does not check the link.
      security: []
      responses:
        '200':
          description: A page that follows the task, and offers to answer its question.
          content: { text/html: { schema: { type: string } } }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/links/{link}/events:
    parameters:
      - $ref: '#/components/parameters/link'
    get:
      operationId: followLink
      tags: [links]
      summary: Follow a shared task
      description: Sends the task's events as server-sent events, with text as the worker writes it.
      security: []
      parameters:
        - name: after
          in: query
          description: Starts after the server-sent event with this id, or after the task's event with this number.
          schema: { type: string, default: '0' }
        - name: poll
          in: query
          description: Ends the response after a moment, so that an EventSource polls.
          schema: { type: boolean, default: false }
        - $ref: '#/components/parameters/lastEventIdHeader'
      responses:
        '200':
          description: >-
            A stream that ends after the task's last event. The schema describes the data of one server-sent event.
          headers:
            Flowbus-Error: { $ref: '#/components/headers/FlowbusError' }
          content: { text/event-stream: { schema: { $ref: '#/components/schemas/LinkEvent' } } }
        '204':
          description: The task has ended, and no event is left to send. This stops an EventSource from reconnecting.
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownLink' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/links/{link}/answer:
    parameters:
      - $ref: '#/components/parameters/link'
    post:
      operationId: answerByLink
      tags: [links]
      summary: Answer the question of a shared task
      description: The body is the answer, of up to 16 KiB. A link that was made without `answer` gives `FORBIDDEN`.
      security: []
      parameters:
        - name: question
          in: query
          required: true
          description: The `n` of the question.
          schema: { type: integer, minimum: 1 }
        - $ref: '#/components/parameters/contentEncoding'
      requestBody: { $ref: '#/components/requestBodies/Payload' }
      responses:
        '200':
          description: The answer is stored.
          content: { application/json: { schema: { $ref: '#/components/schemas/LinkAnswer' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownLink' }
        '409': { $ref: '#/components/responses/TaskConflict' }
        default: { $ref: '#/components/responses/OtherError' }

  # Agents, their messages and their rights.
  /v1/tap:
    get:
      operationId: tapMessages
      tags: [agents]
      summary: Stream samples of all messages
      description: >-
        Shows what clients publish in the cluster from now on, including direct messages and replies. Presence,
        redeliveries, replays and refused messages are not shown. A tap holds back no publisher, and takes the token
        only as a header. When a sample is full, topics take equal shares. Filters apply before sampling.
      parameters:
        - name: pattern
          in: query
          description: >-
            Selects the topics that match. `**` matches no address, so write `_agent.*` for direct messages, and
            `_reply.**` for replies.
          schema: { type: string }
        - name: agent
          in: query
          description: Selects the messages from this agent, and direct messages and replies to it.
          schema: { type: string }
        - name: lane
          in: query
          description: Selects one priority.
          schema: { type: string, enum: [critical, high, normal, low, background] }
        - name: conversation
          in: query
          description: >-
            Selects the messages with one of these correlation ids or trace ids. Give up to 8 in hexadecimal, with
            commas between them.
          schema: { type: string }
      responses:
        '200':
          description: >-
            The first sample comes once the tap is in place, and further ones up to four times a second. The schema
            describes the data of one server-sent event.
          content: { text/event-stream: { schema: { $ref: '#/components/schemas/TapEvent' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/agents:
    get:
      operationId: listAgents
      tags: [agents]
      summary: List agents
      parameters:
        - { name: id, in: query, description: Selects the agent with this `agentId`., schema: { type: string } }
        - { name: type, in: query, description: Selects the agents with this `agentType`., schema: { type: string } }
        - name: capability
          in: query
          description: Selects the agents that have all these capabilities.
          schema: { type: array, items: { type: string }, maxItems: 64 }
        - name: online
          in: query
          description: Selects the agents that are online, or those that are not.
          schema: { type: boolean }
        - name: busy
          in: query
          description: Selects the agents that are busy, or those that are not.
          schema: { type: boolean }
        - name: slow
          in: query
          description: Adds the slowest agents to the response. It needs an admin.
          schema: { type: boolean, default: false }
        - $ref: '#/components/parameters/cursor'
        - $ref: '#/components/parameters/pageSize'
      responses:
        '200':
          description: One page of agents.
          content: { application/json: { schema: { $ref: '#/components/schemas/AgentPage' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/activity:
    get:
      operationId: listActivity
      tags: [agents]
      summary: List what agents do, the worst first
      description: >-
        Each request checks a few hundred agents of a shard. Among thousands, it may take many requests to find a slow
        one.
      parameters:
        - name: search
          in: query
          description: Selects the agents whose id, type or node contains this text, ignoring case.
          schema: { type: string, maxLength: 255 }
        - $ref: '#/components/parameters/pageSize'
      responses:
        '200':
          description: The agents of the whole cluster. The list ends at `limit`, or at about 64 KiB.
          content: { application/json: { schema: { $ref: '#/components/schemas/ActivityPage' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/whoami:
    get:
      operationId: whoami
      tags: [agents]
      summary: Read your name and admin rights
      description: Accepts any valid token. Without one, the status is 401 if the broker requires tokens.
      parameters:
        - name: explain
          in: query
          description: Adds `token` to the response. It is `BAD_OPTION` on a broker that requires no tokens.
          schema: { type: boolean, default: false }
        - name: agent
          in: query
          description: With `explain`, checks the token for this `agentId` as a hello does.
          schema: { type: string }
      responses:
        '200':
          description: The client and the node.
          content: { application/json: { schema: { $ref: '#/components/schemas/Whoami' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/route/{topic}:
    get:
      operationId: getRoute
      tags: [agents]
      summary: List who would get a message
      description: >-
        Publishes nothing. The token must be allowed to publish on the topic, subscribe to it or administer it
        (`FORBIDDEN_TOPIC`). It sees only the receivers that it administers, or whose pattern and agent it may use
        itself.
      parameters:
        - $ref: '#/components/parameters/topic'
      responses:
        '200':
          description: The receivers in the whole cluster.
          content: { application/json: { schema: { $ref: '#/components/schemas/RouteReport' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/can:
    get:
      operationId: explainDecision
      tags: [agents]
      summary: Explain whether an agent may do something
      description: The node decides with its own rights file, and with the token of the agent's session on any node.
      parameters:
        - name: agent
          in: query
          required: true
          description: An `agentId`, or the `sub` of a token.
          schema: { type: string }
        - name: action
          in: query
          required: true
          schema: { type: string, enum: [publish, subscribe, group, send, capability, quota, resolve, type, admin] }
        - name: subject
          in: query
          description: >-
            The topic, pattern or name that the action concerns. `send` takes an `agentId` or
            `_capability.<capability>`. `admin` takes a pattern, `read`, or nothing for the full right. All other
            actions need a subject.
          schema: { type: string }
        - { name: pattern, in: query, description: 'For `group`, the pattern of the group.', schema: { type: string } }
      responses:
        '200':
          description: The decision and its reasons.
          content: { application/json: { schema: { $ref: '#/components/schemas/Explanation' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  # Dead letters.
  /v1/dead-letters:
    get:
      operationId: listDeadLetters
      tags: [dead-letters]
      summary: List dead letters
      parameters:
        - $ref: '#/components/parameters/letterMailbox'
        - $ref: '#/components/parameters/letterKind'
        - $ref: '#/components/parameters/letterTopic'
        - $ref: '#/components/parameters/letterSince'
        - $ref: '#/components/parameters/cursor'
        - $ref: '#/components/parameters/pageSize'
      responses:
        '200':
          description: One page of the letters that match all given filters.
          content: { application/json: { schema: { $ref: '#/components/schemas/DeadLetterPage' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }
    delete:
      operationId: purgeDeadLetters
      tags: [dead-letters]
      summary: Purge dead letters
      description: Choose the letters as for `replayDeadLetters`, and repeat the request in the same way.
      parameters:
        - $ref: '#/components/parameters/letterId'
        - $ref: '#/components/parameters/allLetters'
        - $ref: '#/components/parameters/letterMailbox'
        - $ref: '#/components/parameters/letterKind'
        - $ref: '#/components/parameters/letterTopic'
        - $ref: '#/components/parameters/letterSince'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200': { $ref: '#/components/responses/LettersChanged' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/dead-letters/replay:
    post:
      operationId: replayDeadLetters
      tags: [dead-letters]
      summary: Put dead letters back into their mailboxes
      description: >-
        Choose the letters in exactly one way, with `id`, with `all`, or with filters. Repeat the request with its
        `cursor` until that is null. Each letter gets one turn, even if it dies again meanwhile.
      parameters:
        - $ref: '#/components/parameters/letterId'
        - $ref: '#/components/parameters/allLetters'
        - $ref: '#/components/parameters/letterMailbox'
        - $ref: '#/components/parameters/letterKind'
        - $ref: '#/components/parameters/letterTopic'
        - $ref: '#/components/parameters/letterSince'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200': { $ref: '#/components/responses/LettersChanged' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/dead-letters/{id}:
    parameters:
      - $ref: '#/components/parameters/letter'
    get:
      operationId: getDeadLetter
      tags: [dead-letters]
      summary: Read a dead letter
      responses:
        '200':
          description: The letter with its payload and its attempts.
          content: { application/json: { schema: { $ref: '#/components/schemas/DeadLetterDetail' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/OtherError' }
    delete:
      operationId: purgeDeadLetter
      tags: [dead-letters]
      summary: Purge one dead letter
      responses:
        '200': { $ref: '#/components/responses/LettersChanged' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/OtherError' }

  # Mailboxes and their jobs.
  /v1/mailboxes:
    get:
      operationId: listMailboxes
      tags: [mailboxes]
      summary: List mailboxes
      parameters:
        - { name: kind, in: query, schema: { $ref: '#/components/schemas/MailboxKind' } }
        - $ref: '#/components/parameters/cursor'
        - $ref: '#/components/parameters/pageSize'
      responses:
        '200':
          description: One page of mailboxes.
          content: { application/json: { schema: { $ref: '#/components/schemas/MailboxPage' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/mailboxes/{name}:
    parameters:
      - $ref: '#/components/parameters/mailboxName'
    delete:
      operationId: removeMailbox
      tags: [mailboxes]
      summary: Remove a mailbox
      parameters:
        - name: force
          in: query
          description: >-
            Also removes its messages, links, schedules and finished tasks. It does not override consumers. Send `true`
            or leave it out.
          schema: { type: boolean, const: true }
      responses:
        '200':
          description: The mailbox is removed.
          content: { application/json: { schema: { $ref: '#/components/schemas/MailboxRemoval' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/MailboxInUse' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/mailboxes/{name}/jobs:
    parameters:
      - $ref: '#/components/parameters/mailboxName'
    get:
      operationId: listJobs
      tags: [mailboxes]
      summary: List the jobs of a mailbox
      parameters:
        - { name: state, in: query, schema: { $ref: '#/components/schemas/JobState' } }
        - name: cursor
          in: query
          description: The `cursor` of the previous response, or the offset after which the page begins.
          schema: { type: string }
        - $ref: '#/components/parameters/pageSize'
      responses:
        '200':
          description: One page of jobs.
          content: { application/json: { schema: { $ref: '#/components/schemas/JobPage' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/OtherError' }
    delete:
      operationId: removeJob
      tags: [mailboxes]
      summary: Remove one job in any state
      parameters:
        - { name: offset, in: query, required: true, schema: { type: integer, format: int64, minimum: 0 } }
      responses:
        '200':
          description: The job is removed.
          content: { application/json: { schema: { $ref: '#/components/schemas/JobRemoval' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/mailboxes/{name}/release:
    parameters:
      - $ref: '#/components/parameters/mailboxName'
    post:
      operationId: releaseJobs
      tags: [mailboxes]
      summary: Give an agent's jobs to other consumers
      description: >-
        The jobs go to other consumers immediately, flagged as redelivered. This does not count as a failure.
        `msg.signal` fires in the agent's handlers. The agent gets no further jobs of this mailbox until its oldest
        handler ends, a lease has passed, or it reconnects.
      parameters:
        - name: agent
          in: query
          required: true
          description: The consumer that loses all its jobs of this mailbox.
          schema: { type: string, maxLength: 255 }
      responses:
        '200':
          description: The jobs are released.
          content: { application/json: { schema: { $ref: '#/components/schemas/Release' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/OtherError' }

  # Work, quotas and supervisors.
  /v1/work:
    get:
      operationId: getWork
      tags: [work]
      summary: Sum up the tasks of each mailbox
      description: >-
        An admin sees the mailboxes within its patterns. On a busy node, the statistics of finished tasks are cached for
        up to 10 s.
      responses:
        '200':
          description: A row for each mailbox that has tasks.
          content: { application/json: { schema: { $ref: '#/components/schemas/WorkPage' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/bulk/cancel:
    get:
      operationId: selectTasksToCancel
      tags: [tasks]
      summary: Select the tasks for a bulk cancel
      description: >-
        Gives the open and stopped tasks that match the filters, and that the client may change. It changes nothing.
        An empty filter is refused, and the state `failed` stands for the stopped tasks.
      parameters:
        - $ref: '#/components/parameters/filterState'
        - $ref: '#/components/parameters/filterCapability'
        - $ref: '#/components/parameters/filterAgent'
        - $ref: '#/components/parameters/filterId'
        - $ref: '#/components/parameters/filterIdPrefix'
        - $ref: '#/components/parameters/filterAsker'
        - $ref: '#/components/parameters/filterWorker'
        - $ref: '#/components/parameters/filterConversation'
        - $ref: '#/components/parameters/filterTenant'
        - $ref: '#/components/parameters/filterLabel'
        - $ref: '#/components/parameters/filterSince'
        - $ref: '#/components/parameters/filterUntil'
        - $ref: '#/components/parameters/filterParent'
        - $ref: '#/components/parameters/filterError'
        - $ref: '#/components/parameters/filterSubtasks'
        - $ref: '#/components/parameters/filterHistory'
        - $ref: '#/components/parameters/mine'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200': { $ref: '#/components/responses/Selected' }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }
    post:
      operationId: cancelTasks
      tags: [tasks]
      summary: Cancel up to 500 selected tasks
      description: >-
        Each task needs the rights of a single cancel, and counts as one towards the client's rate. Send the tasks of a
        lower `depth` first, and within one depth the newest first. The request is safe to repeat.
      requestBody: { $ref: '#/components/requestBodies/SelectedTasks' }
      responses:
        '200': { $ref: '#/components/responses/BulkChanged' }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/bulk/retry:
    get:
      operationId: selectTasksToRetry
      tags: [tasks]
      summary: Select the tasks for a bulk retry
      description: >-
        Gives the failed tasks that match the filters, and that the client may change. It changes nothing. Cancelled tasks
        match only if `state` names them. A subtask is replaced by the topmost failed task above it.
      parameters:
        - $ref: '#/components/parameters/filterState'
        - $ref: '#/components/parameters/filterCapability'
        - $ref: '#/components/parameters/filterAgent'
        - $ref: '#/components/parameters/filterId'
        - $ref: '#/components/parameters/filterIdPrefix'
        - $ref: '#/components/parameters/filterAsker'
        - $ref: '#/components/parameters/filterWorker'
        - $ref: '#/components/parameters/filterConversation'
        - $ref: '#/components/parameters/filterTenant'
        - $ref: '#/components/parameters/filterLabel'
        - $ref: '#/components/parameters/filterSince'
        - $ref: '#/components/parameters/filterUntil'
        - $ref: '#/components/parameters/filterParent'
        - $ref: '#/components/parameters/filterError'
        - $ref: '#/components/parameters/filterSubtasks'
        - $ref: '#/components/parameters/filterHistory'
        - $ref: '#/components/parameters/mine'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200': { $ref: '#/components/responses/Selected' }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }
    post:
      operationId: retryTasks
      tags: [tasks]
      summary: Retry up to 500 selected tasks
      description: >-
        Each task needs the rights of a single retry, and counts as one towards the client's rate. Send the tasks of a
        lower `depth` first, and within one depth the oldest first. The request is safe to repeat.
      parameters:
        - $ref: '#/components/parameters/failedSteps'
        - $ref: '#/components/parameters/elsewhere'
      requestBody: { $ref: '#/components/requestBodies/SelectedTasks' }
      responses:
        '200': { $ref: '#/components/responses/BulkChanged' }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/usage:
    get:
      operationId: getUsage
      tags: [tasks]
      summary: Sum the LLM calls of tasks
      description: |
        Sums open and archived tasks, each with its own calls. An admin gets the tasks of its topics, and others get
        those that they have submitted, with their subtasks. While a part is out of reach, the status is 503.
      parameters:
        - name: by
          in: query
          description: The names that tell the rows apart, with commas, among `tenant`, `model`, `to` and `asker`. If it is empty, one row has the total.
          schema: { type: string, default: 'tenant,model' }
        - { name: since, in: query, description: 'Only tasks created at or after this time, in milliseconds since the Unix epoch.', schema: { type: integer, format: int64 } }
        - { name: until, in: query, description: Only tasks created before this time., schema: { type: integer, format: int64 } }
        - { name: tenant, in: query, description: Only tasks of this tenant., schema: { type: string } }
        - { name: capability, in: query, description: Only tasks for this capability., schema: { type: string } }
        - { name: agent, in: query, description: Only tasks for this agent., schema: { type: string } }
        - { name: mine, in: query, description: An admin gets only its own tasks., schema: { type: boolean } }
        - name: paged
          in: query
          description: Answers after about a second with the sums of some of the tasks. Follow `cursor`, and add the pages up. Use it if a request would time out.
          schema: { type: boolean }
        - { name: cursor, in: query, description: 'With `paged`, the `cursor` of the previous page.', schema: { type: string } }
      responses:
        '200':
          description: The sums.
          content:
            application/json:
              schema:
                type: object
                required: [usage, cursor]
                properties:
                  usage: { type: array, items: { $ref: '#/components/schemas/UsageRow' }, description: 'Without `paged`, at most 100,000 rows, sorted by their names.' }
                  completeSince: { type: integer, format: int64, description: 'Only present if the sums may lack tasks that the archive has removed. With this time as `since`, they are complete. Of several pages, the largest counts.' }
                  cursor: { type: [string, 'null'], description: Null if no page follows. }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/budgets:
    get:
      operationId: listBudgets
      tags: [tasks]
      summary: List the named budgets
      description: An admin of all topics gets all budgets, and others get their own.
      parameters:
        - { name: tenant, in: query, description: Only the budgets of this tenant., schema: { type: string } }
        - $ref: '#/components/parameters/limit'
        - $ref: '#/components/parameters/cursor'
      responses:
        '200':
          description: One page.
          content:
            application/json:
              schema:
                type: object
                required: [budgets, cursor]
                properties:
                  budgets: { type: array, items: { $ref: '#/components/schemas/NamedBudget' }, description: 'By name, and then by owner.' }
                  cursor: { type: [string, 'null'], description: Null on the last page. }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/budgets/{name}:
    get:
      operationId: getBudget
      tags: [tasks]
      summary: Read a named budget
      parameters:
        - { name: name, in: path, required: true, description: The name of the budget., schema: { type: string } }
        - name: owner
          in: query
          description: The agent or owner whose tasks use it. The default is the caller. Only an admin of all topics may name another.
          schema: { type: string }
      responses:
        '200':
          description: The limit and the use of the budget.
          content:
            application/json:
              schema:
                type: object
                required: [budget]
                properties:
                  budget: { $ref: '#/components/schemas/NamedBudget' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/OtherError' }
    post:
      operationId: setBudget
      tags: [tasks]
      summary: Set the limit of a named budget
      description: It needs an admin who may change all topics. The limit holds until the owner submits a task with a changed limit.
      parameters:
        - { name: name, in: path, required: true, description: The name of the budget., schema: { type: string } }
        - { name: owner, in: query, description: The agent or owner whose tasks use it. The default is the caller., schema: { type: string } }
        - { name: tokens, in: query, required: true, description: The new limit., schema: { type: integer, minimum: 0 } }
      responses:
        '200':
          description: The budget with its new limit.
          content:
            application/json:
              schema:
                type: object
                required: [budget]
                properties:
                  budget: { $ref: '#/components/schemas/NamedBudget' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/quotas:
    get:
      operationId: listQuotas
      tags: [work]
      summary: List the quotas in use
      responses:
        '200':
          description: The quotas of the whole cluster.
          content: { application/json: { schema: { $ref: '#/components/schemas/QuotaPage' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/supervisors:
    post:
      operationId: reportSupervisor
      tags: [work]
      summary: Send the report of a supervisor
      description: >-
        `flowbus supervise` sends this about once a second. It needs the right to claim the capability, and creates the
        capability's mailbox. The broker forgets a supervisor after 15 s of silence.
      requestBody:
        required: true
        content: { application/json: { schema: { $ref: '#/components/schemas/SupervisorReport' } } }
      responses:
        '200':
          description: What the supervisor should do.
          content: { application/json: { schema: { $ref: '#/components/schemas/Assignment' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  # The cluster.
  /v1/findings:
    get:
      operationId: listFindings
      tags: [monitoring]
      summary: List what is wrong with the bus
      description: >-
        The findings of `flowbus cluster check`, also on a node without a cluster. An admin of only some topics gets
        only the reasons to refuse work, without `nodes` and without the names of other mailboxes.
      responses:
        '200':
          description: The findings, as this node sees its cluster.
          content: { application/json: { schema: { $ref: '#/components/schemas/Findings' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/cluster:
    get:
      operationId: listNodes
      tags: [cluster]
      summary: List the nodes of the cluster
      responses:
        '200':
          description: The nodes, and whether rights count.
          content: { application/json: { schema: { $ref: '#/components/schemas/Cluster' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        '501': { $ref: '#/components/responses/NoCluster' }
        '503': { $ref: '#/components/responses/MeshDown' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/cluster/retire:
    post:
      operationId: retireNode
      tags: [cluster]
      summary: Start to retire this node
      description: Starts moving the node's mailboxes to other nodes. It is safe to repeat.
      responses:
        '200': { $ref: '#/components/responses/Retiring' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '409': { $ref: '#/components/responses/ClusterConflict' }
        '501': { $ref: '#/components/responses/NoCluster' }
        default: { $ref: '#/components/responses/OtherError' }
    get:
      operationId: getRetirement
      tags: [cluster]
      summary: Read the progress of retiring
      responses:
        '200': { $ref: '#/components/responses/Retiring' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '501': { $ref: '#/components/responses/NoCluster' }
        default: { $ref: '#/components/responses/OtherError' }
    delete:
      operationId: cancelRetirement
      tags: [cluster]
      summary: Cancel retiring
      description: It is safe to repeat.
      responses:
        '200': { $ref: '#/components/responses/Retiring' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '501': { $ref: '#/components/responses/NoCluster' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/cluster/rebalance:
    post:
      operationId: rebalanceCluster
      tags: [cluster]
      summary: Even out mailboxes and agents among nodes
      description: Waits up to 8 s for the moves. Repeat it, at any node, until `left` is 0.
      parameters:
        - $ref: '#/components/parameters/clusterDryRun'
      responses:
        '200':
          description: The plan, and how far it has come.
          content: { application/json: { schema: { $ref: '#/components/schemas/Rebalance' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        '409': { $ref: '#/components/responses/ClusterConflict' }
        '501': { $ref: '#/components/responses/NoCluster' }
        '503': { $ref: '#/components/responses/MeshDown' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/cluster/lost:
    post:
      operationId: declareNodesLost
      tags: [cluster]
      summary: Declare nodes lost for good
      description: >-
        This cannot be undone, so try `dryRun` first. Erase the data directories of these nodes before they start again.
      parameters:
        - name: node
          in: query
          required: true
          schema: { type: array, items: { type: string }, minItems: 1, maxItems: 64 }
        - $ref: '#/components/parameters/clusterDryRun'
      responses:
        '200':
          description: What becomes of the mailboxes that waited.
          content: { application/json: { schema: { $ref: '#/components/schemas/NodeLoss' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        '409': { $ref: '#/components/responses/ClusterConflict' }
        '501': { $ref: '#/components/responses/NoCluster' }
        '503': { $ref: '#/components/responses/MeshDown' }
        default: { $ref: '#/components/responses/OtherError' }

  # Recovery. OpenAPI allows only one path for `{id}` and `{action}`, so `x-path` has the name for people.
  /v1/recovery:
    get:
      operationId: listRecoveryEntries
      tags: [recovery]
      summary: List the record of recovery
      parameters:
        - name: open
          in: query
          description: Selects the entries that are `proposed`, `running` or `active`.
          schema: { type: boolean, default: false }
        - name: agent
          in: query
          description: Selects the entries about this agent.
          schema: { type: string, maxLength: 400 }
        - $ref: '#/components/parameters/cursor'
        - $ref: '#/components/parameters/pageSize'
      responses:
        '200':
          description: One page of entries.
          content: { application/json: { schema: { $ref: '#/components/schemas/RecoveryPage' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/recovery/{id}:
    get:
      operationId: getRecoveryEntry
      tags: [recovery]
      summary: Read one entry of recovery
      parameters:
        - $ref: '#/components/parameters/entry'
      responses:
        '200': { $ref: '#/components/responses/EntryFound' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        default: { $ref: '#/components/responses/OtherError' }
    post:
      operationId: beginAction
      x-path: /v1/recovery/{action}
      tags: [recovery]
      summary: Begin an action of recovery
      description: |
        Each action takes `why` and its own parameters. Those in brackets are optional.

        | action | parameters |
        | --- | --- |
        | `reset`, `restart` | `agent` |
        | `route-around` | `agent` or `mailbox`; [`for`] |
        | `scale` | `capability` and `workers`, or `shards` and [`node`]; [`for`] |
        | `emergency` | `keep`; [`node`] [`for`] |
      parameters:
        - name: id
          in: path
          required: true
          description: The action.
          schema: { $ref: '#/components/schemas/ActionName' }
        - { name: agent, in: query, schema: { type: string, maxLength: 400 } }
        - { name: mailbox, in: query, schema: { $ref: '#/components/schemas/MailboxName' } }
        - { name: capability, in: query, schema: { type: string, maxLength: 400 } }
        - name: workers
          in: query
          description: The least number of workers of `capability`.
          schema: { type: integer, minimum: 1, maximum: 10000 }
        - name: shards
          in: query
          description: The least number of active shards of `node`.
          schema: { type: integer, minimum: 1, maximum: 10000 }
        - name: node
          in: query
          description: By default, `scale` acts on the node that you call, and `emergency` on the whole cluster.
          schema: { type: string, maxLength: 400 }
        - name: keep
          in: query
          description: The priorities that pass, such as `critical,high`. It must not name all five.
          schema: { type: string }
        - name: for
          in: query
          description: >-
            How long the action lasts, from `1s` to `7d`. The default is `1h` for `scale`, `5m` for `emergency`, and no
            end for `route-around`.
          schema: { type: string }
        - name: why
          in: query
          description: Your reason, for the record.
          schema: { type: string, maxLength: 400 }
      responses:
        '200': { $ref: '#/components/responses/EntryFound' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/UnknownSubject' }
        '409': { $ref: '#/components/responses/RecoveryConflict' }
        '503': { $ref: '#/components/responses/ActingNodeSilent' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/recovery/{id}/approve:
    parameters:
      - $ref: '#/components/parameters/entry'
    post:
      operationId: approvePlan
      tags: [recovery]
      summary: Run a proposed plan
      responses:
        '200': { $ref: '#/components/responses/EntryFound' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/RecoveryConflict' }
        '503': { $ref: '#/components/responses/ActingNodeSilent' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/recovery/{id}/undo:
    parameters:
      - $ref: '#/components/parameters/entry'
    post:
      operationId: undoRecoveryEntry
      tags: [recovery]
      summary: Undo an action, plan or proposal
      description: Ends an action or a plan, or dismisses a proposal.
      responses:
        '200': { $ref: '#/components/responses/EntryFound' }
        '400': { $ref: '#/components/responses/BadRequest' }
        '404': { $ref: '#/components/responses/NotFound' }
        '409': { $ref: '#/components/responses/RecoveryConflict' }
        '503': { $ref: '#/components/responses/ActingNodeSilent' }
        default: { $ref: '#/components/responses/OtherError' }

  # Revocations.
  /v1/revocations:
    get:
      operationId: listRevocations
      tags: [revocations]
      summary: List revocations
      parameters:
        - $ref: '#/components/parameters/cursor'
        - $ref: '#/components/parameters/pageSize'
      responses:
        '200':
          description: One page of revocations.
          content: { application/json: { schema: { $ref: '#/components/schemas/RevocationPage' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/revocations/{agentId}:
    post:
      operationId: revokeAgent
      tags: [revocations]
      summary: Revoke the tokens of an agent
      description: >-
        Closes the agent's connections and streams on all nodes. Its earlier tokens then get 401 with `TOKEN_REVOKED`.
        The response takes up to a second, so that a token made after it is valid.
      parameters:
        - name: agentId
          in: path
          required: true
          description: An `agentId`, or any `sub` without `*`.
          schema: { type: string }
      responses:
        '200':
          description: The tokens are revoked.
          content: { application/json: { schema: { $ref: '#/components/schemas/RevocationResult' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        '409': { $ref: '#/components/responses/CannotRevoke' }
        default: { $ref: '#/components/responses/OtherError' }

  # Monitoring. The routes outside /v1 ignore parameters.
  /v1/stats:
    get:
      operationId: getStats
      tags: [monitoring]
      summary: Read statistics of shards, nodes and the cluster
      parameters:
        - name: window
          in: query
          description: How far to look back, from `1s` to `1h`.
          schema: { type: string, default: 1m }
      responses:
        '200':
          description: The statistics of that window.
          content: { application/json: { schema: { $ref: '#/components/schemas/Stats' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /v1/stats/history:
    get:
      operationId: getStatsHistory
      tags: [monitoring]
      summary: Read the history of statistics
      description: >-
        Each node keeps its own history, in its data directory if it has one. So the cluster's history lacks the past of
        a node that is down or has left.
      parameters:
        - name: window
          in: query
          description: How far to look back, from `1m` to `24h`.
          schema: { type: string, default: 24h }
        - name: node
          in: query
          description: Selects one node. The default is the whole cluster.
          schema: { type: string }
      responses:
        '200':
          description: One value a minute.
          content: { application/json: { schema: { $ref: '#/components/schemas/StatsHistory' } } }
        '400': { $ref: '#/components/responses/BadRequest' }
        default: { $ref: '#/components/responses/OtherError' }

  /:
    get:
      operationId: getDashboard
      tags: [monitoring]
      summary: Open the dashboard
      security: []
      responses:
        '200':
          description: The page. It holds no data, and asks for a token itself.
          content: { text/html: { schema: { type: string } } }
        default: { $ref: '#/components/responses/OtherError' }

  /metrics:
    get:
      operationId: getMetrics
      tags: [monitoring]
      summary: Read the metrics for Prometheus
      responses:
        '200':
          description: The metrics of `metrics.md`, in the text format of Prometheus.
          content: { text/plain: { schema: { type: string } } }
        default: { $ref: '#/components/responses/OtherError' }

  /healthz:
    get:
      operationId: getHealth
      tags: [monitoring]
      summary: Check that the process runs
      security: []
      responses:
        '200':
          description: The process runs.
          content: { application/json: { schema: { $ref: '#/components/schemas/Health' } } }
        default: { $ref: '#/components/responses/OtherError' }

  /readyz:
    get:
      operationId: getReadiness
      tags: [monitoring]
      summary: Check whether the node is ready
      security: []
      responses:
        '200':
          description: The node is ready.
          content: { application/json: { schema: { $ref: '#/components/schemas/Readiness' } } }
        '503':
          description: The node is not ready.
          content: { application/json: { schema: { $ref: '#/components/schemas/Readiness' } } }
        default: { $ref: '#/components/responses/OtherError' }

components:
  securitySchemes:
    bearerToken:
      type: http
      scheme: bearer
      bearerFormat: JWT
      description: Needed only if the broker requires tokens. Any agent's token works, within its permissions.
    headerToken:
      type: apiKey
      in: header
      name: Flowbus-Token
      description: The same token, for when a proxy uses `Authorization` itself. A bad token then gets 403 instead of 401.

  parameters:
    task:
      name: task
      in: path
      required: true
      description: The task's `id` or its `address`. If several tasks have the id, your own tasks take precedence.
      schema: { type: string }
    scheduleName:
      name: name
      in: path
      required: true
      description: >-
        The schedule's name, of 1 to 64 bytes. If you can see several schedules with this name, select one with
        `capability`, `agent` or `owner`.
      schema: { type: string }
    topic:
      name: topic
      in: path
      required: true
      description: A topic such as `orders.new`, or the address `_agent.<agentId>` or `_capability.<capability>`.
      schema: { type: string }
    link:
      name: link
      in: path
      required: true
      description: The last part of the `path` that `shareTask` returns.
      schema: { type: string }
    letter: { name: id, in: path, required: true, description: The `id` of a dead letter., schema: { type: string } }
    mailboxName: { name: name, in: path, required: true, schema: { $ref: '#/components/schemas/MailboxName' } }
    entry:
      name: id
      in: path
      required: true
      description: The `id` of an entry in the record of recovery.
      schema: { type: string }

    # The options of a task. Messages and requests share some of them.
    capability:
      name: capability
      in: query
      description: The kind of work. Any worker that serves this capability may get the task.
      schema: { type: string }
    agent:
      name: agent
      in: query
      description: The `agentId` of the one agent that is to do the work, in place of `capability`.
      schema: { type: string }
    stateTenant:
      name: tenant
      in: query
      description: The tenant of the root tasks that share the state.
      schema: { type: string }
    stateOwner:
      name: owner
      in: query
      description: Their asker or owner. Only an admin may name another than itself.
      schema: { type: string }
    stateTask:
      name: task
      in: query
      description: The id or the address of any task of the tree, in place of the target, the tenant and the owner.
      schema: { type: string }
    waitForWorker:
      name: waitForWorker
      in: query
      description: Lets the task wait for a target that no worker has served yet. Otherwise that is `NO_MAILBOX`.
      schema: { type: boolean, default: false }
    deadline:
      name: deadline
      in: query
      description: The task fails unless it ends within this time from its submission. It must be longer than `delay`.
      schema: { type: integer, format: int64, minimum: 1, maximum: 2592000000 }
    delay:
      name: delay
      in: query
      description: Postpones the first attempt by up to 7 days.
      schema: { type: integer, minimum: 0, maximum: 604800000, default: 0 }
    priority:
      name: priority
      in: query
      description: The broker delivers more urgent tasks and messages first.
      schema: { $ref: '#/components/schemas/Priority' }
    key:
      name: key
      in: query
      description: 1 to 255 bytes. A mailbox delivers the tasks or messages with the same key in order.
      schema: { type: string }
    maxAttempts:
      name: maxAttempts
      in: query
      description: >-
        The attempts after which a task fails, or a message becomes a dead letter. The default is the mailbox's setting.
        A task whose handler throws is retried only if it has `maxAttempts`, `retryBase` or `retryCap`.
      schema: { type: integer, minimum: 1, maximum: 65535 }
    retryBase:
      name: retryBase
      in: query
      description: The wait before the second attempt, which doubles with each failure. The default is the mailbox's setting.
      schema: { type: integer, minimum: 1, maximum: 3600000 }
    retryCap:
      name: retryCap
      in: query
      description: The longest wait between two attempts. The default is the mailbox's setting.
      schema: { type: integer, minimum: 1, maximum: 86400000 }
    conversation:
      name: conversation
      in: query
      description: A name of up to 128 bytes for tasks that belong together. The worker sees it, and lists filter by it.
      schema: { type: string }
    tenant:
      name: tenant
      in: query
      description: The user or customer that the task is for, in up to 64 bytes. The tenants of an asker take turns.
      schema: { type: string }
    replace:
      name: replace
      in: query
      description: Cancels the asker's tasks with the same target, tenant and `key` that have not begun.
      schema: { type: boolean }
    replaceOrder:
      name: replaceOrder
      in: query
      description: Like `replace`, with a revision or a time. A task below the highest known one is cancelled at once.
      schema: { type: integer, format: int64, minimum: 0 }
    replaceWithin:
      name: replaceWithin
      in: query
      description: Like `replace`, but the `delay` ends at most this many milliseconds after the first replaced task was submitted.
      schema: { type: integer, minimum: 1, maximum: 604800000 }
    tenantConcurrency:
      name: tenantConcurrency
      in: query
      description: At most this many of the tenant's tasks run at a time in the capability. The latest value holds.
      schema: { type: integer, minimum: 1, maximum: 1000000 }
    label:
      name: label
      in: query
      description: Labels that lists filter by, each as `name=value`. Together they may have 512 bytes as JSON.
      schema: { type: array, items: { type: string }, maxItems: 8 }
    budgetName:
      name: budgetName
      in: query
      description: >-
        All tasks of the caller with this name share `budgetTokens`. A submission with a new limit changes it for all.
        The name has up to 256 bytes. A retry cannot change it.
      schema: { type: string }
    budgetTokens:
      name: budgetTokens
      in: query
      description: No further LLM call begins once the task and its subtasks have used this many tokens.
      schema: { type: integer, format: int64, minimum: 0 }
    budgetTasks:
      name: budgetTasks
      in: query
      description: How many subtasks the task may have, at any depth.
      schema: { type: integer, minimum: 0, maximum: 50000 }
    header:
      name: header
      in: query
      description: Headers that the worker receives with the task, each as `name=value`.
      schema: { type: array, items: { type: string }, maxItems: 64 }
    signature:
      name: signature
      in: query
      description: The payload's signature in hexadecimal. The broker passes it on without checking it.
      schema: { type: string }
    contentEncoding:
      name: Content-Encoding
      in: header
      description: Says that the body is compressed. The broker decompresses it.
      schema: { type: string, enum: [gzip, deflate] }

    # Reading and changing a task.
    waitForOutcome:
      name: wait
      in: query
      description: How long to wait until the task ends or asks a question. With 0, the broker responds immediately.
      schema: { type: integer, minimum: 0, maximum: 3600000, default: 0 }
    # `only` and `state` are strings, because some generated clients ignore `explode: false` and repeat the parameter.
    only:
      name: only
      in: query
      description: >-
        Values of `StepKind` with commas between them, such as `text,progress`. You get only these kinds, and always
        the event that ends the task. The default is all kinds.
      schema: { type: string }
    changeId:
      name: id
      in: query
      description: 1 to 128 bytes that make the request idempotent. It is random by default.
      schema: { type: string }
    createdAt:
      name: createdAt
      in: query
      description: Picks one of the tasks that have had this address, by its `createdAt`. The default is the newest.
      schema: { type: integer, minimum: 0 }
    dryRun:
      name: dryRun
      in: query
      description: Counts the tasks, and deletes nothing. Send `true` or leave it out.
      schema: { type: boolean, const: true }
    lastEventIdHeader:
      name: Last-Event-ID
      in: header
      description: Resumes the stream after the server-sent event with this id. It overrides the position in the query.
      schema: { type: string }
    accessToken:
      name: access_token
      in: query
      description: The token, for a browser's EventSource or link, which cannot set headers. Proxies may log it.
      schema: { type: string }

    # Lists.
    cursor:
      name: cursor
      in: query
      description: The `cursor` of the previous response. Leave it out for the first page.
      schema: { type: string }
    limit:
      name: limit
      in: query
      description: The page size. A value above 100 counts as 100.
      schema: { type: integer, minimum: 1, maximum: 500, default: 100 }
    pageSize: { name: limit, in: query, schema: { type: integer, minimum: 1, maximum: 500, default: 100 } }
    filterState:
      name: state
      in: query
      description: Selects the tasks in any of these states, with commas between them, such as `waiting,working`.
      schema: { type: string }
    filterCapability:
      name: capability
      in: query
      description: Selects those whose target is this capability.
      schema: { type: string }
    filterAgent:
      name: agent
      in: query
      description: Selects those whose target is this agent. It cannot be combined with `capability`.
      schema: { type: string }
    filterOwner:
      name: owner
      in: query
      description: Selects the schedules of this owner.
      schema: { type: string }
    filterId:
      name: id
      in: query
      description: Selects the tasks with this id.
      schema: { type: string }
    filterIdPrefix:
      name: idPrefix
      in: query
      description: Selects the tasks whose id begins with this text.
      schema: { type: string }
    filterAsker:
      name: asker
      in: query
      description: Selects the tasks that this agent submitted.
      schema: { type: string }
    filterWorker:
      name: worker
      in: query
      description: Selects the tasks whose latest worker is this agent.
      schema: { type: string }
    filterConversation:
      name: conversation
      in: query
      description: Selects the tasks of this conversation.
      schema: { type: string }
    filterTenant:
      name: tenant
      in: query
      description: Selects the tasks of this tenant.
      schema: { type: string }
    filterLabel:
      name: label
      in: query
      description: Selects the tasks that have all these labels, each given as `name=value`.
      schema: { type: array, items: { type: string }, maxItems: 8 }
    filterSince:
      name: since
      in: query
      description: Selects the tasks that were created at or after this time.
      schema: { $ref: '#/components/schemas/Time' }
    filterUntil:
      name: until
      in: query
      description: Selects the tasks that were created before this time.
      schema: { $ref: '#/components/schemas/Time' }
    filterParent:
      name: parent
      in: query
      description: Selects the subtasks of the task with this address.
      schema: { type: string }
    filterError:
      name: error
      in: query
      description: >-
        Selects the tasks whose error message has all these words, ignoring case. After the prefix `like:`, the whole
        message must match, apart from ids and numbers.
      schema: { type: string }
    filterSubtasks:
      name: subtasks
      in: query
      description: With `false`, subtasks are left out.
      schema: { type: boolean, default: true }
    mine:
      name: mine
      in: query
      description: Gives an admin only the tasks that it submitted itself.
      schema: { type: boolean, default: false }
    failedSteps:
      name: failedSteps
      in: query
      description: Makes a durable handler run all failed steps again, even if it has caught their errors and acted.
      schema: { type: boolean, default: false }
    elsewhere:
      name: elsewhere
      in: query
      description: Lets any host take a sticky task whose own host has no worker.
      schema: { type: boolean, default: false }
    filterHistory:
      name: history
      in: query
      description: >-
        Includes the tasks that ended longer ago than the broker's setting `taskAge`. `since`, `until` and `parent`
        imply it, and so does a deletion with `all`.
      schema: { type: boolean, default: false }

    # Dead letters and the cluster.
    letterId:
      name: id
      in: query
      description: Selects one letter. It cannot be combined with `cursor`.
      schema: { type: string }
    allLetters:
      name: all
      in: query
      description: Selects all letters. Send `true` or leave it out.
      schema: { type: boolean, const: true }
    letterMailbox: { name: mailbox, in: query, schema: { $ref: '#/components/schemas/MailboxName' } }
    letterKind: { name: kind, in: query, schema: { $ref: '#/components/schemas/LetterKind' } }
    letterTopic: { name: topic, in: query, description: A pattern for the letter's topic., schema: { type: string } }
    letterSince:
      name: since
      in: query
      description: The earliest `diedAt`. This is a point in time, unlike the `since` of `subscribe`.
      schema: { $ref: '#/components/schemas/Time' }
    clusterDryRun:
      name: dryRun
      in: query
      description: Shows what would happen, and changes nothing.
      schema: { type: boolean, default: false }

  headers:
    Location:
      description: The path at which to read the task.
      required: true
      schema: { type: string }
    FlowbusError:
      description: >-
        The error code, if the broker cannot serve the stream now and ends it immediately. The status is still 200, so
        that an EventSource reconnects. This happens only if the request accepts `text/event-stream`.
      schema: { type: string }

  requestBodies:
    SelectedTasks:
      required: true
      description: Tasks as a selection has given them. A whole page of a selection is a valid body.
      content:
        application/json:
          schema:
            type: object
            required: [tasks]
            properties:
              tasks: { type: array, maxItems: 500, items: { $ref: '#/components/schemas/SelectedTask' } }
    Payload:
      description: >-
        The content type decides whether the receiver gets JSON, text or bytes. The body may have up to the broker's
        `maxMessage`, which is 16 MiB by default.
      content:
        application/json:
          schema: { $ref: '#/components/schemas/JsonValue' }
        text/plain:
          schema: { type: string }
        application/octet-stream:
          schema: { type: string, format: binary }

  responses:
    TaskChanged:
      description: The change is stored.
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ChangedTask' }
    Selected:
      description: One page of the selection. Add up the numbers of all pages.
      content:
        application/json:
          schema:
            type: object
            required: [tasks, matched, throughParents, abandoned, cursor, missing]
            properties:
              tasks:
                type: array
                description: The tasks to change. Several pages may name the same parent.
                items: { $ref: '#/components/schemas/SelectedTask' }
              matched: { type: integer, description: The tasks that match the filters. }
              throughParents: { type: integer, description: Matching subtasks that the retry of a parent will run again. }
              abandoned: { type: integer, description: Matching subtasks that stay because their run was cancelled. }
              cursor: { $ref: '#/components/schemas/Cursor' }
              missing: { $ref: '#/components/schemas/Missing' }
    BulkChanged:
      description: Each task counts in one of the three fields.
      content:
        application/json:
          schema:
            type: object
            required: [changed, skipped, errors]
            properties:
              changed: { type: integer }
              skipped: { type: integer, description: 'Tasks that have changed since the selection, are gone, or belong to others.' }
              errors:
                type: array
                items:
                  type: object
                  required: [address, code, message]
                  properties:
                    address: { type: string }
                    code: { type: string }
                    message: { type: string }
    Deleted:
      description: What was deleted, or with `dryRun` how many tasks match.
      content:
        application/json:
          schema: { $ref: '#/components/schemas/DeletionResult' }
    ScheduleFound:
      description: The schedule.
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ScheduleResult' }
    RawPayload:
      description: The payload itself. The content type says whether it is JSON, text or bytes.
      content:
        application/json:
          schema: { $ref: '#/components/schemas/JsonValue' }
        text/plain:
          schema: { type: string }
        application/octet-stream:
          schema: { type: string, format: binary }
    LettersChanged:
      description: How many letters this request has replayed or purged.
      content: { application/json: { schema: { $ref: '#/components/schemas/LetterCount' } } }
    Retiring:
      description: The state of the whole node.
      content: { application/json: { schema: { $ref: '#/components/schemas/Retirement' } } }
    EntryFound:
      description: The entry. A POST responds once the live nodes have it.
      content: { application/json: { schema: { $ref: '#/components/schemas/RecoveryEntry' } } }
    BadRequest:
      description: >-
        A parameter is unknown or invalid (`BAD_OPTION`, `BAD_TOPIC`, `BAD_PATTERN`), or the body does not match its
        content type (`BAD_JSON`, `BAD_UTF8`).
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ErrorBody' }
    NoReceiver:
      description: >-
        No worker or consumer has created a mailbox for the target (`NO_MAILBOX`). Or the agent that a request or a
        live message is for is offline or draining (`UNKNOWN_AGENT`).
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ErrorBody' }
    UnknownTask:
      description: The task does not exist, or you may not see it (`UNKNOWN_TASK`).
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ErrorBody' }
    UnknownSchedule:
      description: The schedule does not exist, or you may not see it (`UNKNOWN_SCHEDULE`).
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ErrorBody' }
    TaskConflict:
      description: >-
        Several tasks have this id, so use the address (`AMBIGUOUS_TASK`). Or the id was submitted with another input (`TASK_ID_TAKEN`),
        or a name was used again with another content (`NAME_TAKEN`). Or the task's state does not allow the change
        (`NO_QUESTION`, `NO_TIMED_WAIT`, `TASK_ENDED`, `TASK_NOT_FAILED`, `TASK_CLEANED_UP`, `TASK_OPEN`, `TASK_FULL`, `LINK_USED`, `TOO_MANY_LINKS`, `TOO_MANY_PROMISES`, `STATE_FULL`, `STATE_CHANGED`).
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ErrorBody' }
    ScheduleConflict:
      description: >-
        The previous run is still open, and the schedule has no `overlap` (`SCHEDULE_BUSY`). Or the limit of schedules
        is reached (`TOO_MANY_SCHEDULES`).
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ErrorBody' }
    PayloadGone:
      description: The broker no longer has the payload (`PAYLOAD_GONE`).
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ErrorBody' }
    AgentFailed:
      description: >-
        The agent's handler threw, and `message` has its error (`HANDLER_FAILED`). Or the agent left or restarted
        without a reply, and may have begun the work (`DISCONNECTED`).
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ErrorBody' }
    NoReply:
      description: No reply came within the timeout (`TIMEOUT`).
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ErrorBody' }
    BudgetSpent:
      description: The named budget is spent (`BUDGET_SPENT`). Give it more `budgetTokens`.
      content: { application/json: { schema: { $ref: '#/components/schemas/ErrorBody' } } }
    UnknownLink:
      description: The link is wrong, has expired or was withdrawn (`UNKNOWN_LINK`).
      content: { application/json: { schema: { $ref: '#/components/schemas/ErrorBody' } } }
    NotFound:
      description: >-
        The dead letter, mailbox, job, consumer or entry does not exist, or you may not see it (`NOT_FOUND`). If its
        shard or node does not respond, the error is `MAILBOX_UNAVAILABLE` with 503 instead.
      content: { application/json: { schema: { $ref: '#/components/schemas/ErrorBody' } } }
    MailboxInUse:
      description: >-
        The mailbox has consumers. Or `force` is missing, and it has messages, links, schedules or finished tasks
        (`MAILBOX_IN_USE`).
      content: { application/json: { schema: { $ref: '#/components/schemas/ErrorBody' } } }
    NoCluster:
      description: >-
        The node is not in a cluster (`MESH_OFF`). Or it is to retire, and has no data directory (`NO_JOURNAL`).
      content: { application/json: { schema: { $ref: '#/components/schemas/ErrorBody' } } }
    MeshDown:
      description: >-
        The node's mesh is down, or silent for 3 s (`MESH_DOWN`). Or a rebalance does not know all mailboxes yet
        (`MAILBOX_UNAVAILABLE`).
      content: { application/json: { schema: { $ref: '#/components/schemas/ErrorBody' } } }
    ClusterConflict:
      description: |
        - `CANNOT_RETIRE`: too few other nodes can take the mailboxes at the start.
        - `CANNOT_REBALANCE`: a node with mailboxes or copies is away, or any node is retiring.
        - `CANNOT_DECLARE_LOST`: a node is alive, or it is unknown and no mailbox waits for it, or `replicas` is 1.
      content: { application/json: { schema: { $ref: '#/components/schemas/ErrorBody' } } }
    UnknownSubject:
      description: >-
        The agent is unknown, or not connected for a `reset` (`UNKNOWN_AGENT`). Or the action, mailbox, capability or
        node does not exist (`NOT_FOUND`).
      content: { application/json: { schema: { $ref: '#/components/schemas/ErrorBody' } } }
    RecoveryConflict:
      description: The action or plan cannot work now (`CANNOT_ACT`), or the entry cannot be undone (`CANNOT_UNDO`).
      content: { application/json: { schema: { $ref: '#/components/schemas/ErrorBody' } } }
    ActingNodeSilent:
      description: >-
        The acting node does not respond (`OVERLOADED`), or the mesh is down (`MESH_DOWN`). Repeat the call.
      content: { application/json: { schema: { $ref: '#/components/schemas/ErrorBody' } } }
    CannotRevoke:
      description: The node needs no tokens, or remembers 10,000 names already (`CANNOT_REVOKE`).
      content: { application/json: { schema: { $ref: '#/components/schemas/ErrorBody' } } }
    OtherError:
      description: |
        The errors that many routes share. `errors.md` lists all codes.

        | status | meaning |
        | --- | --- |
        | 401 | The token is missing, invalid, expired or revoked (`UNAUTHORIZED`, `TOKEN_EXPIRED`, `TOKEN_REVOKED`). |
        | 403 | The token, origin or host is not allowed (`FORBIDDEN`, `FORBIDDEN_TOPIC`, `FORBIDDEN_ORIGIN`, `FORBIDDEN_HOST`). |
        | 408 | The request arrived too slowly, and was not served. Send it again. |
        | 413 | The body is too large (`PAYLOAD_TOO_LARGE`). |
        | 415 | The body is compressed with neither gzip nor deflate (`BAD_CONTENT_ENCODING`). |
        | 429 | A limit is reached (`RATE_LIMITED`, `LIMIT_REACHED`, `MAILBOX_FULL`). |
        | 500 | The broker failed, and its log says why (`INTERNAL`). |
        | 501 | The broker runs without the data directory or history that this needs (`NO_JOURNAL`, `HISTORY_UNAVAILABLE`). |
        | 503 | A receiver is far behind, or the broker cannot serve this now (`OVERLOADED`, `MAILBOX_UNAVAILABLE`, `SHUTTING_DOWN`). |
        | 507 | The broker's storage is full (`JOURNAL_FULL`, `MEMORY_FULL`, `RETAINED_FULL`). |
      headers:
        Retry-After:
          description: With 429 and 503, the seconds to wait before you try again.
          schema: { type: integer }
      content:
        application/json:
          schema: { $ref: '#/components/schemas/ErrorBody' }

  schemas:
    # Shared shapes.
    Problem:
      type: object
      required: [code, message]
      properties:
        code: { type: string, description: 'A stable code for programs, such as `NO_MAILBOX`.' }
        message: { type: string, description: An explanation for people. It may change between releases. }
    ErrorBody:
      allOf:
        - $ref: '#/components/schemas/Problem'
        - type: object
          properties:
            id:
              type: string
              description: The id of an assured message or a task that may have been stored. Repeat the request with it.
            details:
              type: object
              description: Tells some errors of one code apart.
              properties:
                limit: { type: string, enum: [connections, subscriptions, mailboxes] }
                agentIds: { type: array, items: { type: string } }
                unknownParameter: { type: string }
                question: { type: integer }
                address: { type: string }
    JsonValue:
      description: Any JSON value.
    Time:
      type: integer
      format: int64
      minimum: 0
      description: Milliseconds since the Unix epoch.
    Priority:
      type: string
      enum: [critical, high, normal, low, background]
      default: normal
    Cursor:
      type: [string, 'null']
      description: Pass it as the parameter `cursor` to continue. It is null at the end. A page before that may be empty.
    Missing:
      type: array
      items: { type: string }
      description: >-
        The shards and nodes that did not respond. Unless this is empty, the response is incomplete. `1` or `1@node-b`
        is a shard, `node-b` a node, and `*` all other nodes.
    Duplicate:
      type: boolean
      description: True if the broker had already carried out this request, so that nothing has changed. Absent otherwise.
    BodyWarning:
      type: string
      description: Says that a body with the content type of a form looks like mistyped JSON, and was taken as text.
    Hidden:
      type: boolean
      description: True if you are an admin who may not read this task's payloads, which are then empty. Absent otherwise.
    HiddenTopic:
      type: boolean
      description: >-
        True if you may not read the topic, so that the payload, key, id, headers and reasons are empty. Absent
        otherwise.
    MailboxName:
      type: string
      description: Has the form `agent:<agentId>`, `group:<group>:<pattern>` or `capability:<capability>`.
    Content:
      type: object
      description: A payload inside a JSON response.
      required: [data]
      properties:
        data:
          description: >-
            A JSON payload as its value, text as a string, or bytes as a string in base64. If `payload` or `error` is
            present, this is only a notice.
        encoding: { type: string, enum: [base64], description: Present if `data` is base64. }
        payload: { $ref: '#/components/schemas/LargePayload' }
        error: { type: string, description: 'Why the payload cannot be shown, such as `BAD_PACKING`.' }
        signature: { type: string, description: "The sender's signature in hexadecimal, if it gave one." }
    LargePayload:
      type: object
      description: Where to download a payload that is too large to be included.
      required: [url, address, size, encoding]
      properties:
        url: { type: string, description: The path of the download. It works on every node. }
        address: { type: string, description: The parameter of `downloadPayload`. Treat it as a secret. }
        size: { type: integer, description: The size in bytes. }
        encoding: { type: string, description: 'What the payload is, such as `json`, `text` or `bytes`.' }

    # The record of a task.
    Task:
      type: object
      required:
        [address, id, to, asker, parent, depth, conversation, state, worker, attempts, steps, question,
         createdAt, startedAt, updatedAt, endedAt, deadlineAt, error]
      properties:
        address: { type: string, description: 'Identifies the task in the whole cluster, as `<20 hexadecimal digits>@<to>`.' }
        id: { type: string, description: The name that its asker gave it. }
        to: { type: string, description: 'Its mailbox, as `capability:<capability>` or `agent:<agentId>`.' }
        asker: { type: string, description: The agent that submitted it. }
        owner: { type: string, description: The owner of its id and its conversation. Absent if that is the asker. }
        parent: { type: [string, 'null'], description: 'For a subtask, the address of its parent.' }
        depth: { type: integer, description: The number of tasks above it. }
        conversation: { type: [string, 'null'], description: The conversation that it was submitted with. }
        after: { type: [string, 'null'], description: 'The id of the turn that it follows, or null if it starts its conversation over.' }
        afterCreatedAt: { $ref: '#/components/schemas/Time', description: When that turn was created. A fork without `after` follows the newest turn by this time. }
        forkOf:
          type: object
          description: For a fork, the task whose events it has got.
          required: [address, before]
          properties:
            address: { type: string, description: The address of that task. }
            before: { type: integer, description: The number of the first event that the fork has not got. }
            states: { enum: [own, shared, none], description: 'Whether it has copies of the shared states, uses those themselves, or is the fork of a subtask.' }
        copyOf:
          type: object
          description: For a finished subtask of a fork, the subtask that has done the work.
          required: [address, endedAt]
          properties:
            address: { type: string, description: The address of that subtask. }
            endedAt: { $ref: '#/components/schemas/Time', description: When it has ended. }
        state: { $ref: '#/components/schemas/TaskState' }
        worker: { type: [string, 'null'], description: 'The agent that works on it, or that did so last.' }
        attempts: { type: integer, description: The number of attempts that have begun. }
        steps: { type: integer, description: The `n` of its latest event. }
        question: { type: [integer, 'null'], description: The `n` of the event that asks the open question. }
        createdAt: { $ref: '#/components/schemas/Time', description: When it was submitted. }
        startedAt: { type: [integer, 'null'], format: int64, description: When its latest attempt began. }
        updatedAt: { $ref: '#/components/schemas/Time', description: When its record last changed. }
        endedAt: { type: [integer, 'null'], format: int64, description: When it ended. }
        deadlineAt: { type: [integer, 'null'], format: int64, description: When it fails unless it has ended. }
        error:
          description: Why it failed, with a shortened message. Its last event has the full message and the stack.
          oneOf: [{ $ref: '#/components/schemas/TaskFailure' }, { type: 'null' }]
        labels:
          type: object
          additionalProperties: { type: string }
          description: Its own labels and those of its parent. Absent if it has none.
        tenant: { type: string, description: "Its own tenant, or else its parent's." }
        tenantConcurrency: { type: integer, description: The limit with which it was submitted or which it has inherited. }
        declaredAt: { $ref: '#/components/schemas/Time', description: "For a schedule's run with that limit, when the schedule was declared." }
        sticky:
          type: object
          description: Absent unless a sticky worker has begun it, or a task above it.
          required: [host, wait, since]
          properties:
            host: { type: string, description: 'The name of the host, or `agent:` and an agentId.' }
            wait: { type: integer, description: The task stops when its host has had no worker for this many milliseconds. }
            since: { $ref: '#/components/schemas/Time', description: 'When the task, its tree or its conversation first began there.' }
            status: { enum: [inherited, left], description: "Absent once it has begun there. `inherited` marks its parent's host, and `left` one from which a retry has freed it." }
        replace:
          type: object
          description: Absent unless it was submitted with `replace`.
          required: [group, since]
          properties:
            group: { type: string, description: 'A digest of the owner, tenant and key. Tasks with the same one replace each other.' }
            order: { type: integer, format: int64, description: Its `replaceOrder`. }
            since: { $ref: '#/components/schemas/Time', description: 'When the first task that it has replaced was submitted, or else its own time.' }
            outdated: { type: boolean, description: 'It came after a task with a higher `order`, and was cancelled for that.' }
        replacedBy: { type: string, description: The address of the task that has replaced and so cancelled it. }
        budget: { $ref: '#/components/schemas/Budget' }
        usage: { $ref: '#/components/schemas/TaskUsage' }
        suspended: { $ref: '#/components/schemas/Suspension' }
        unreadNotes: { type: integer, description: How many notes were unread when the handler returned. }
        waiting: { $ref: '#/components/schemas/Waiting' }
        superseded:
          type: boolean
          description: In a list, says that the address names a newer task by now. Read this one with its `createdAt`.
    TaskState:
      type: string
      description: A task is open while it is `waiting`, `working` or `asking` a question. The other states end it.
      enum: [waiting, working, asking, done, failed, cancelled]
    TaskFailure:
      type: object
      required: [cause, message]
      properties:
        cause: { $ref: '#/components/schemas/FailureCause' }
        message: { type: string, description: The error message. }
        stack: { type: string, description: The stack trace that the worker sent. }
    FailureCause:
      type: string
      description: |
        - `error`, `timeout`: the handler threw, or ran out of time.
        - `lost`: the worker died, fell silent or gave the task back.
        - `deadline`: the deadline of the task or of its parent has passed.
        - `expired`: the task waited longer than its mailbox keeps a message.
        - `removed`: an admin removed the task from its mailbox.
        - `damaged`: its input can no longer be delivered.
        - `budget`: its budget, or that of a task above it, is spent.
      enum: [error, timeout, lost, deadline, expired, removed, damaged, budget]
    Waiting:
      type: object
      description: Why a task waits. A task's record has this only in `getTask`, `listTasks` and `listTaskSteps`.
      required: [reason]
      properties:
        reason: { $ref: '#/components/schemas/WaitReason' }
        until: { $ref: '#/components/schemas/Time', description: 'When the wait ends, if that is known.' }
        name: { type: string, description: 'The key, the quota, the budget, the tenant, the host, the worker whose circuit breaker is open or that has refused the task, or the limit that leaves no room.' }
        stopped: { type: string, description: 'The address of the task that holds the key, if that task has stopped and waits for a retry.' }
        holder: { type: string, description: 'The address of the task that holds the key, if that task is open.' }
    WaitReason:
      type: string
      description: |
        - `no-worker`, `busy`: no worker serves the task's target, or each worker is busy or has refused the task.
        - `key`: an earlier task holds its key.
        - `delay`: its `delay`, or its handler, has postponed it.
        - `backoff`: an attempt has failed, and the next one is not due yet.
        - `breaker`: the circuit breakers of all workers are open.
        - `pause`: recovery has paused its mailbox, or routes around its workers.
        - `quota`: its handler waits for a shared rate limit. Its state is `working`.
        - `budget`: an LLM call waits for its named budget. Its state is `working`.
        - `room`: its mailbox or node is full, so begun tasks must end first. If it is `working`, a step or a subtask waits.
        - `tenant`: its tenant runs as many tasks as `tenantConcurrency` allows. If it is `working`, its handler waits to go on.
        - `host`: it must run on one host. With `until`, that host has no worker, and the task stops then.
      enum: [no-worker, busy, key, delay, backoff, breaker, pause, quota, budget, room, tenant, host]
    Suspension:
      type: object
      description: Present while a durable task waits without occupying a worker.
      required: [for, until]
      properties:
        for:
          type: array
          items: { $ref: '#/components/schemas/WakeEvent' }
          description: Any of these wakes the task.
        until: { type: [integer, 'null'], format: int64, description: When it wakes at the latest. }
    WakeEvent:
      type: string
      enum: [answer, note, subtask, time, worker, promise]
    Budget:
      type: object
      description: The limits of a task and its subtasks. It is empty if only the limits of a task above it apply.
      properties:
        name: { type: string, description: The named budget that it shares with other tasks. }
        tokens: { type: integer, format: int64, description: The limit of LLM tokens. }
        tasks: { type: integer, description: 'The limit of subtasks, at any depth.' }
    NamedBudget:
      type: object
      required: [name, owner, tokens, used, reserved, models]
      properties:
        name: { type: string, description: The name that its tasks give it. }
        owner: { type: string, description: The asker of its tasks. }
        tenant: { type: string, description: The first tenant whose task has named it. }
        tokens: { type: integer, format: int64, description: 'The limit, as a submission, a retry or an admin has last changed it.' }
        used: { type: integer, format: int64, description: The input and output tokens of all calls that have ended. }
        reserved: { type: integer, format: int64, description: The estimates of the calls that run now. }
        spent: { type: boolean, description: 'True if it refuses new tasks, which it may do with some tokens left. Absent otherwise.' }
        models:
          type: object
          additionalProperties: { $ref: '#/components/schemas/ModelUsage' }
          description: The sums for up to 8 models by name. Further models add up under `other`.
    ModelUsage:
      type: object
      required: [calls, input, output, estimated]
      properties:
        calls: { type: integer, description: The number of LLM calls. }
        input: { type: integer, format: int64, description: Input tokens. }
        output: { type: integer, format: int64, description: Output tokens. }
        cached: { type: integer, format: int64, description: 'The part of `input` that came from the provider''s cache, unless it is 0.' }
        reasoning: { type: integer, format: int64, description: 'The part of `output` that is reasoning, unless it is 0.' }
        estimated: { type: integer, format: int64, description: How many of these tokens are estimates. }
        ms: { type: integer, format: int64, description: 'The milliseconds that the calls have taken, unless it is 0.' }
    UsageRow:
      description: It has the names that `by` lists, and all figures, even those that are 0.
      allOf:
        - $ref: '#/components/schemas/ModelUsage'
        - type: object
          required: [tokens]
          properties:
            tenant: { type: [string, 'null'], description: Null for the tasks without a tenant. }
            model: { type: string, description: The model that was called. }
            to: { type: string, description: 'The target of the tasks that made the calls, such as `capability:review`.' }
            asker: { type: string, description: Who submitted the top-level task. }
            tokens: { type: integer, format: int64, description: Input and output tokens together. }
    TaskUsage:
      description: The sums over all attempts. A root task, and a subtask with its own budget, include their subtasks.
      allOf:
        - $ref: '#/components/schemas/ModelUsage'
        - type: object
          required: [tokens, models]
          properties:
            tokens: { type: integer, format: int64, description: Input and output tokens together. }
            models:
              type: object
              additionalProperties: { $ref: '#/components/schemas/ModelUsage' }
              description: The sums for up to 8 models by name. Further models add up under `other`.
            tasks: { type: integer, description: 'For a task with a budget, the number of its subtasks at any depth.' }

    # The events of a task.
    Step:
      description: One event of a task's timeline. Its `kind` says what its `data` holds.
      allOf:
        - $ref: '#/components/schemas/Content'
        - type: object
          required: ['n', kind, at, from, attempt]
          properties:
            'n':
              type: integer
              description: Its number, counted from 1. Numbers are missing where events were evicted, or replaced by a retry.
            kind: { $ref: '#/components/schemas/StepKind' }
            at: { $ref: '#/components/schemas/Time', description: When it happened. }
            from: { type: string, description: 'The agent that caused the event, or `flowbus` for the broker.' }
            attempt: { type: integer, description: 'The attempt that it belongs to, or 0 before the first.' }
            checkpoint: { $ref: '#/components/schemas/Checkpoint' }
            gap: { type: boolean, description: 'For `text`, true if some text before it is missing.' }
            anew: { type: boolean, description: 'For `begin`, true if the same attempt goes on, and repeats its text without that of a failed try.' }
            origin: { type: string, description: A fork has copied the event from the task whose address has these digits. }
            usage: { $ref: '#/components/schemas/CallUsage' }
    StepKind:
      type: string
      description: |
        The last event of a task is always `done`, `failed` or `cancelled`.

        | kind | meaning | `data` |
        | --- | --- | --- |
        | `begin` | An attempt begins, or its text begins anew. Discard the text so far. | |
        | `progress`, `text`, `question` | The worker reports progress, writes text or asks a question. | its payload |
        | `answer`, `note` | The asker answers or sends a note. An empty answer from `flowbus` is a timeout. | its payload |
        | `checkpoint` | A step has stored its result. | see `Checkpoint` |
        | `usage` | An LLM call has used tokens. | |
        | `child` | The worker has submitted a subtask. | `address`, `id`, `to` |
        | `later` | The worker has postponed the task. | `ms` |
        | `suspended`, `resumed` | The task leaves its worker while it waits, or continues. | `waits` for `suspended` |
        | `interrupted`, `retry` | An attempt has failed and another follows, or the task is run again. | `cause`, `message`, `stack` |
        | `done` | The task has succeeded. | the result |
        | `failed` | The task has failed. | a `TaskFailure` |
        | `cancelled` | The task was cancelled. | |
        | `unanswered` | Only workers send this kind. It is stored as an empty `answer`. | |
      enum:
        [begin, progress, text, question, later, done, failed, checkpoint, suspended, unanswered, usage,
         answer, note, cancelled, retry, child, interrupted, resumed]
    Checkpoint:
      type: object
      description: >-
        Describes the stored result of a step. The event's `data` is empty, except in `listTaskSteps` for an
        admin who may see payloads.
      required: [name, ms]
      properties:
        name: { type: string, description: The name of the step. Names that begin with `@` are the SDK's own. }
        ms: { type: integer, format: int64, description: How long the step took. }
        threw: { type: boolean, description: True if the stored result is an error. }
        midText: { type: boolean, description: True if a replay cannot reuse the text up to here. Only workers need this. }
        until: { $ref: '#/components/schemas/Time', description: 'For a durable sleep, when it ends.' }
    CallUsage:
      type: object
      description: One LLM call. An event of the kind `usage` has it, and so does a checkpoint that holds an LLM's response.
      required: [model, input, output]
      properties:
        model: { type: string, description: The name of the model. }
        input: { type: integer, description: Input tokens. }
        output: { type: integer, description: Output tokens. }
        cached: { type: integer, description: The part of `input` that came from the provider's cache. }
        reasoning: { type: integer, description: The part of `output` that is reasoning. }
        estimated: { type: boolean, description: True if the model gave no counts and these are estimates. }
        ms: { type: integer, format: int64, description: How long the call took. }

    # The responses about tasks.
    TaskOutcome:
      type: object
      required: [task, result, question]
      properties:
        task: { $ref: '#/components/schemas/Task' }
        result:
          description: The last event, whose kind is `done`, `failed` or `cancelled`. Null while the task is open.
          oneOf: [{ $ref: '#/components/schemas/Step' }, { type: 'null' }]
        question:
          description: The question that waits for an answer, if there is one.
          oneOf: [{ $ref: '#/components/schemas/Step' }, { type: 'null' }]
        hidden: { $ref: '#/components/schemas/Hidden' }
    SubmittedTask:
      allOf:
        - $ref: '#/components/schemas/TaskOutcome'
        - type: object
          properties:
            duplicate: { $ref: '#/components/schemas/Duplicate' }
            warning: { $ref: '#/components/schemas/BodyWarning' }
    ChangedTask:
      type: object
      required: [task]
      properties:
        task: { $ref: '#/components/schemas/Task' }
        duplicate: { $ref: '#/components/schemas/Duplicate' }
        warning: { $ref: '#/components/schemas/BodyWarning' }
    TaskInput:
      type: object
      required: [task, input]
      properties:
        task: { $ref: '#/components/schemas/Task' }
        input:
          description: Null once the task is done, unless you pass `history`.
          oneOf: [{ $ref: '#/components/schemas/Content' }, { type: 'null' }]
        hidden: { $ref: '#/components/schemas/Hidden' }
    StepPage:
      type: object
      required: [task, steps, after]
      properties:
        task: { $ref: '#/components/schemas/Task' }
        steps: { type: array, items: { $ref: '#/components/schemas/Step' }, description: Up to about 64 KiB of events. }
        after: { type: integer, description: Pass it to get the next page. You have all events when it equals `task.steps`. }
        hidden: { $ref: '#/components/schemas/Hidden' }
    TaskPage:
      type: object
      required: [tasks, counts, cursor, missing]
      properties:
        tasks: { type: array, items: { $ref: '#/components/schemas/Task' } }
        counts: { $ref: '#/components/schemas/TaskCounts' }
        cursor: { $ref: '#/components/schemas/Cursor' }
        missing: { $ref: '#/components/schemas/Missing' }
        gaps:
          type: array
          description: With `turns`, why some turns that belong on this page are gone. Absent if none are.
          items: { type: string, enum: [deleted, evicted, expired] }
    SelectedTask:
      type: object
      description: A task as it was selected. It is changed only if it still is that task.
      required: [address, createdAt, steps]
      properties:
        address: { type: string }
        createdAt: { type: integer, format: int64 }
        steps: { type: integer }
        depth: { type: integer, description: The number of tasks above it. }
        isAdded: { type: boolean, description: It does not match but has failed above a subtask that does. }
    TaskCounts:
      type: object
      description: >-
        Tasks by state. A list counts the matching tasks of all pages, ignoring the filter `state`. Later pages repeat
        the counts of the first.
      required: [waiting, working, asking, done, failed, cancelled]
      properties:
        waiting: { type: integer }
        working: { type: integer }
        asking: { type: integer }
        done: { type: integer }
        failed: { type: integer }
        cancelled: { type: integer }
    DeletionResult:
      oneOf:
        - $ref: '#/components/schemas/Deletion'
        - $ref: '#/components/schemas/DeletionPreview'
    Deletion:
      type: object
      required: [deleted, kept, cursor, missing]
      properties:
        deleted: { type: integer, description: 'The number of tasks that this request deleted, with subtasks and clean-ups.' }
        kept: { type: integer, description: 'The number of matching tasks that remain because they, their parents or tasks below them are open, stopped or beyond the admin''s rights. The deletion is complete only if it is 0.' }
        refusal: { type: string, description: Names a right whose lack has kept a task. }
        budgets: { type: integer, description: "On the last page of a deletion that covers a tenant's named budgets, their number." }
        values: { type: integer, description: The same for the values of its promises and states. }
        schedules: { type: array, items: { type: string }, description: "On that page, the names of up to ten of the tenant's schedules. They stay, so remove them." }
        cursor: { $ref: '#/components/schemas/Cursor' }
        missing: { $ref: '#/components/schemas/Missing' }
    DeletionPreview:
      type: object
      required: [matched, missing]
      properties:
        matched: { type: integer, description: 'The number of finished tasks that match, including subtasks of open parents.' }
        countedAt: { $ref: '#/components/schemas/Time', description: 'When the count began, for `endedBy`.' }
        alsoDeletes:
          type: array
          description: What the deletion of a tenant covers besides tasks. Absent if nothing.
          items: { type: string, enum: [budgets, values] }
        missing: { $ref: '#/components/schemas/Missing' }
    StateEntry:
      type: object
      required: [key, version]
      properties:
        key: { type: string }
        version: { type: integer, format: int64, description: Grows with each write. }
        data: { $ref: '#/components/schemas/JsonValue' }
        encoding: { type: string, enum: [base64], description: Says that `data` is the base64 of bytes. }
        expiresAt: { type: integer, format: int64, description: When its ttl ends. }
        deleted: { type: boolean, description: The entry was deleted or has expired. }
    StatePage:
      type: object
      required: [entries, cursor, hasMore, reset]
      properties:
        entries: { type: array, items: { $ref: '#/components/schemas/StateEntry' } }
        cursor: { type: string, description: Gives the entries and changes behind these. }
        hasMore: { type: boolean, description: The next page is ready. }
        reset: { type: boolean, description: This page begins the present entries anew. }
    StateWrite:
      type: object
      required: [version, duplicate]
      properties:
        version: { type: [integer, 'null'], format: int64, description: Null if there was nothing to delete. }
        duplicate: { type: boolean, description: An earlier request with this id has made the write. }
        warning: { type: string, description: Says that the body is almost JSON. }
    Link:
      type: object
      required: [path, expiresAt]
      properties:
        path: { type: string, description: The path of the task's page on the broker. It contains the secret. }
        expiresAt: { $ref: '#/components/schemas/Time', description: When the link stops working. }
    Withdrawal:
      type: object
      required: [withdrawn]
      properties:
        withdrawn: { type: boolean, description: Always true. }

    # Schedules.
    Schedule:
      type: object
      description: A schedule is identified by its `name`, `to` and `owner` together. It has either `cron` or `every`.
      required: [name, to, owner, paused, nextAt, runs, problem]
      properties:
        name: { type: string, description: The name that its owner gave it. }
        to: { type: string, description: 'The target of its tasks, as `capability:<capability>` or `agent:<agentId>`.' }
        owner: { type: string, description: The agent that created it. }
        tenant: { type: string, description: The tenant of its tasks. }
        cron: { type: string, description: The pattern of its due times. }
        timeZone: { type: string, description: The time zone of `cron`. }
        every: { type: integer, format: int64, description: The interval between two runs. }
        overlap: { type: boolean, description: Whether a run begins while the previous one is open. }
        paused: { type: boolean, description: Whether it is paused. }
        nextAt: { type: [integer, 'null'], format: int64, description: 'The next due time, or null while it is paused.' }
        runs:
          type: array
          items: { $ref: '#/components/schemas/ScheduleRun' }
          description: The last ten runs, newest first.
        problem: { type: [string, 'null'], description: Why the latest run was refused or is late. }
    ScheduleRun:
      type: object
      description: One due time. It has either a `task`, or the reason why it was `skipped`.
      required: [dueAt]
      properties:
        dueAt: { $ref: '#/components/schemas/Time', description: When the run was due. }
        task: { $ref: '#/components/schemas/ScheduledTask' }
        skipped:
          type: string
          enum: [overlap, outage, refused]
          description: The previous run was open, the time passed during an outage, or the broker refused the task.
        until:
          $ref: '#/components/schemas/Time'
          description: All due times up to this one were skipped for the same reason.
    ScheduledTask:
      type: object
      required: [id, address, state]
      properties:
        id: { type: string, description: The task's id. }
        address: { type: string, description: The task's address. }
        state:
          description: Null once the task's record is gone.
          oneOf: [{ $ref: '#/components/schemas/TaskState' }, { type: 'null' }]
    ScheduleResult:
      type: object
      required: [schedule]
      properties:
        schedule: { $ref: '#/components/schemas/Schedule' }
        nextTimes:
          type: array
          description: After `setSchedule`, its next three due times, unless it is paused.
          items: { $ref: '#/components/schemas/Time' }
        task: { $ref: '#/components/schemas/Task', description: The task that `runSchedule` has submitted. }
        warning: { $ref: '#/components/schemas/BodyWarning' }
    SchedulePage:
      type: object
      required: [schedules, cursor, missing]
      properties:
        schedules: { type: array, items: { $ref: '#/components/schemas/Schedule' } }
        cursor: { $ref: '#/components/schemas/Cursor' }
        missing: { $ref: '#/components/schemas/Missing' }

    # Messages.
    AcceptedMessage:
      type: object
      required: [accepted]
      properties:
        accepted: { type: boolean, description: Always true. }
        warning: { $ref: '#/components/schemas/BodyWarning' }
    StoredMessage:
      type: object
      required: [stored]
      properties:
        stored: { type: integer, description: The number of mailboxes that have the message. }
        duplicate: { $ref: '#/components/schemas/Duplicate' }
        warning: { $ref: '#/components/schemas/BodyWarning' }
    Message:
      allOf:
        - $ref: '#/components/schemas/Content'
        - type: object
          required: [op, topic, from, timestamp, sequence, priority]
          properties:
            op: { type: string, const: message }
            topic: { type: string, description: The topic that it was published on. }
            from: { type: string, description: The publisher's `agentId`. }
            timestamp: { type: integer, format: int64, description: 'When it was published, in microseconds since the Unix epoch.' }
            sequence: { type: integer, format: int64, description: 'Increases for each publisher, topic and priority, with gaps.' }
            priority: { $ref: '#/components/schemas/Priority' }
            id: { type: string, description: 'The message id, in hexadecimal unless it is text.' }
            key: { type: string, description: The key that orders it in a mailbox. }
            headers: { type: object, additionalProperties: { type: string }, description: The publisher's headers. }
            traceparent: { type: string, description: The publisher's W3C trace context. }
            replyTo: { type: string, description: The topic on which a requester expects the reply. }
            correlation: { type: string, description: 'The id that connects a reply with its request, in hexadecimal.' }
            replayed: { type: boolean, description: True for a message from the history. }
            retained: { type: boolean, description: True for the last value of a topic. }

    # Server-sent events.
    TaskEvent:
      description: The `data` of one server-sent event of `followTask`. Its name is `step`, or else its `op`.
      oneOf:
        - $ref: '#/components/schemas/StreamedStep'
        - $ref: '#/components/schemas/Goaway'
    SubscriptionEvent:
      description: The `data` of one server-sent event of `subscribe`. Its name is `message`, or else its `op`.
      oneOf:
        - $ref: '#/components/schemas/Message'
        - $ref: '#/components/schemas/Gap'
        - $ref: '#/components/schemas/StreamWarning'
        - $ref: '#/components/schemas/Goaway'
    StreamedStep:
      allOf:
        - $ref: '#/components/schemas/Step'
        - type: object
          properties:
            live:
              type: boolean
              description: True for text that is not stored yet. It repeats the `n` of the task's last stored event.
            skip: { type: integer, description: 'For encrypted text, the bytes to drop after you decrypt it, because you have them.' }
            hidden: { $ref: '#/components/schemas/Hidden' }
    Gap:
      type: object
      description: The stream has lost messages.
      required: [op, missed, reason]
      properties:
        op: { type: string, const: gap }
        missed: { type: integer, format: int64, description: 'How many, or -1 if that is unknown.' }
        reason: { type: string, description: 'Why, such as `shed`, `skipped` or `history`.' }
    StreamWarning:
      description: A pattern has a wildcard of NATS or MQTT, which is an ordinary name here, or the token expires soon.
      allOf:
        - $ref: '#/components/schemas/Problem'
        - type: object
          required: [op]
          properties:
            op: { type: string, const: warning }
            pattern: { type: string, description: The pattern with the foreign wildcard. }
            instead: { type: string, description: The pattern that you probably meant. }
            expiresIn: { type: integer, description: 'The time until the token expires, which ends the stream.' }
    Goaway:
      description: The broker ends the stream early.
      allOf:
        - $ref: '#/components/schemas/Problem'
        - type: object
          required: [op, reconnect]
          properties:
            op: { type: string, const: goaway }
            reconnect: { type: boolean, description: Whether opening the stream again may succeed. }

    # Links.
    LinkEvent:
      description: The `data` of one server-sent event of `followLink`. Its name is `link`, `step` or `goaway`.
      oneOf:
        - $ref: '#/components/schemas/LinkState'
        - $ref: '#/components/schemas/LinkStep'
        - $ref: '#/components/schemas/Goaway'
    LinkState:
      type: object
      description: Each stream begins with this.
      required: [state, question, canAnswer, expiresAt]
      properties:
        state: { $ref: '#/components/schemas/TaskState' }
        question: { type: [integer, 'null'], description: The `n` of the open question. }
        canAnswer: { type: boolean, description: Whether the link may answer now. }
        expiresAt: { $ref: '#/components/schemas/Time' }
    LinkStep:
      type: object
      description: >-
        An event of the task, as a link shows it. Only `text`, `progress`, `question` and `done` have `data`. `begin`,
        `answer`, `interrupted`, `later`, `retry`, `failed` and `cancelled` come without it, and the other kinds are
        left out.
      required: ['n', kind, at]
      properties:
        'n': { type: integer }
        kind: { $ref: '#/components/schemas/StepKind' }
        at: { $ref: '#/components/schemas/Time' }
        data: { description: 'A JSON value, text, or bytes in base64.' }
        encoding: { type: string, enum: [base64], description: Present if `data` is base64. }
        gap: { type: boolean, description: 'For `text`, true if some text before it is missing.' }
        anew: { type: boolean, description: 'For `begin`, true if the same attempt goes on, and repeats its text without that of a failed try.' }
        omitted: { type: string, enum: [encrypted, too large], description: Why `data` is left out. }
    LinkAnswer:
      type: object
      required: [answered]
      properties:
        answered: { type: integer, description: The `n` of the question. }
        duplicate: { type: boolean, description: True if this link had already given the same answer. }

    # The tap.
    TapEvent:
      description: The `data` of one server-sent event of `tapMessages`. Its name is `sample` or `goaway`.
      oneOf:
        - $ref: '#/components/schemas/TapSample'
        - $ref: '#/components/schemas/TapGoaway'
    TapSample:
      type: object
      required: [messages, leftOut, missing]
      properties:
        messages:
          type: array
          items: { $ref: '#/components/schemas/TappedMessage' }
          description: At most 100 or about 64 KiB, oldest first.
        leftOut:
          type: integer
          description: >-
            How many other messages passed the filters since the previous sample. A slow reader loses whole samples,
            which this counts too.
        missing: { $ref: '#/components/schemas/Missing', description: Their messages are neither shown nor counted. }
    TappedMessage:
      type: object
      required: [topic, from, lane, assured, size, node, time, correlation, replyTo, traceId, payload]
      properties:
        topic: { type: string, description: 'For a reply, this is the `replyTo` of its request.' }
        from: { type: string }
        lane: { $ref: '#/components/schemas/Priority' }
        assured: { type: boolean }
        size: { type: integer, description: The bytes of the whole payload. }
        node: { type: string, description: The sender's node. }
        time: { type: number, description: 'When the message arrived at that node, with fractions of a millisecond.' }
        correlation: { type: [string, 'null'], description: In hexadecimal. A reply has that of its request. }
        replyTo: { type: [string, 'null'] }
        traceId: { type: [string, 'null'] }
        payload:
          description: Null unless the token may subscribe to the topic.
          oneOf: [{ $ref: '#/components/schemas/PayloadPreview' }, { type: 'null' }]
    PayloadPreview:
      type: object
      required: [encoding, data, base64, cut]
      properties:
        encoding: { type: string, enum: [bytes, text, json, avro], description: As the publisher declared it. }
        data: { type: string, description: The first 1024 bytes. JSON stays text. Empty for a large or compressed payload. }
        base64: { type: boolean, description: 'Whether `data` is base64, because the payload is not text.' }
        cut: { type: boolean, description: Whether the payload is longer than `data`. }
    TapGoaway:
      description: The token has ended, or its rights have changed (`RIGHT_WITHDRAWN`).
      allOf:
        - $ref: '#/components/schemas/Problem'
        - type: object
          required: [op]
          properties:
            op: { type: string, const: goaway }

    # Agents.
    AgentPage:
      type: object
      required: [records, cursor]
      properties:
        records: { type: array, items: { $ref: '#/components/schemas/Agent' } }
        cursor: { $ref: '#/components/schemas/Cursor' }
        slow:
          type: array
          items: { $ref: '#/components/schemas/SlowAgent' }
          description: With `slow=true`, the eight slowest agents of each node, regardless of the filters.
        missing: { $ref: '#/components/schemas/Missing', description: Present with `slow`. }
    Agent:
      type: object
      required: [agentId, agentType, capabilities, node, shard, state, since, metadata]
      properties:
        agentId: { type: string }
        agentType: { type: string }
        capabilities: { type: array, items: { type: string } }
        node: { type: string }
        shard: { type: integer }
        state: { type: string, enum: [online, suspect, offline] }
        since:
          type: integer
          format: int64
          description: When that state began, in microseconds since the Unix epoch.
        metadata: { description: The JSON value from the agent's hello or last update. }
        busy: { type: boolean, description: 'True if it says so, or if recovery routes around it. Absent otherwise.' }
        offers:
          type: object
          additionalProperties: { $ref: '#/components/schemas/Offer' }
          description: By capability. The key `""` stands for the agent's own mailbox.
    Offer:
      type: object
      properties:
        description: { type: string, description: What the agent does. }
        input: { type: object, description: A JSON Schema of the payload. The broker checks nothing against it. }
    SlowAgent:
      type: object
      required: [agentId, node, state, waiting, holds, moreHeld]
      properties:
        agentId:
          type: string
          description: It is `http` for a subscription over HTTP, and `node <name>` for a node.
        node: { type: string }
        state:
          type: string
          enum: [slow, stuck]
          description: A stuck agent holds back nobody, and loses messages instead.
        waiting: { type: integer, format: int64, description: The bytes that wait for it. }
        holds: { type: array, items: { $ref: '#/components/schemas/HeldPublisher' } }
        moreHeld: { type: integer, description: The number of further publishers that it holds back. }
    HeldPublisher:
      type: object
      description: A publisher that a slow agent holds back.
      required: [agentId, topics, moreTopics]
      properties:
        agentId: { type: string }
        topics: { type: array, items: { type: string }, description: Up to two. `**` stands for all. }
        moreTopics: { type: integer, description: The number of further topics. }
    ActivityPage:
      type: object
      required: [agents, totals, matched, missing]
      properties:
        agents: { type: array, items: { $ref: '#/components/schemas/AgentActivity' }, description: The worst first. }
        totals:
          type: object
          description: All agents by state, regardless of `search` and `limit`.
          required: [stuck, slow, away, ok]
          properties:
            stuck: { type: integer }
            slow: { type: integer }
            away: { type: integer }
            ok: { type: integer }
        matched: { type: integer, description: The number of agents that match `search`. }
        missing: { $ref: '#/components/schemas/Missing' }
    AgentActivity:
      type: object
      description: The counts begin with the agent's session.
      required:
        [agentId, agentType, node, shard, state, trouble, sent, received, waitingBytes, shed, handlers, unanswered,
         unansweredFor, roundTrip, silentFor, holds, moreHeld, tasks]
      properties:
        agentId:
          type: string
          description: A subscription over HTTP appears only while it is in trouble, as `http#…`.
        agentType: { type: string }
        node: { type: string }
        shard: { type: integer }
        state: { $ref: '#/components/schemas/ActivityState' }
        trouble:
          description: Its worst trouble. Null unless it is stuck or slow.
          oneOf: [{ $ref: '#/components/schemas/Trouble' }, { type: 'null' }]
        sent: { type: integer, format: int64, description: The messages that it published. }
        received: { type: integer, format: int64, description: The messages and jobs that it got. }
        finished:
          type: integer
          format: int64
          description: Its acks, done tasks and replies. Handled live messages add one for each checkup.
        waitingBytes: { type: integer, format: int64, description: The bytes that wait for it at the broker. }
        shed:
          type: integer
          format: int64
          description: The live messages that it lost because its backlog was full.
        handlers:
          description: >-
            Null before the agent's first report, and for JSON clients that do not say that they hang.
          oneOf: [{ $ref: '#/components/schemas/Handlers' }, { type: 'null' }]
        unanswered: { type: integer, description: The requests to its address that have no reply. }
        unansweredFor: { type: integer, format: int64, description: How long it has owed any reply. }
        roundTrip: { type: [number, 'null'], description: How long its last answer to a checkup took. }
        silentFor: { type: integer, format: int64, description: How long the broker has waited for a sign of life. }
        holds: { type: array, items: { $ref: '#/components/schemas/HeldPublisher' } }
        moreHeld: { type: integer, description: The number of further publishers that it holds back. }
        tasks:
          type: array
          items: { $ref: '#/components/schemas/HeldJobs' }
          description: For an agent in trouble, up to 8 mailboxes whose jobs it holds.
        openBreakers:
          type: array
          items: { type: string }
          description: The mailboxes whose circuit breaker keeps jobs from it, if any. They do not change `state`.
    ActivityState:
      type: string
      description: An agent is `away` while its session waits for a reconnect.
      enum: [stuck, slow, away, ok]
    Trouble: { type: string, enum: [task, silent, handler, shedding, requests, holding] }
    Handlers:
      type: object
      description: The async handlers of an agent.
      required: [running, longest, topic, queued]
      properties:
        running: { type: integer }
        longest: { type: integer, format: int64, description: How long the oldest has run. }
        topic: { type: string, description: The topic of the oldest. Empty if none runs. }
        queued: { type: integer, description: The messages that wait for a handler. }
    HeldJobs:
      type: object
      required: [agentId, mailbox, held, heldFor, waiting, others]
      properties:
        agentId: { type: string }
        mailbox: { $ref: '#/components/schemas/MailboxName' }
        held: { type: integer, description: The jobs that the agent has not acked. }
        heldFor: { type: integer, format: int64, description: How long the oldest has shown no progress. }
        waiting: { type: integer, description: 'The messages that are due, and wait in the mailbox.' }
        others: { type: integer, description: The other consumers that take the mailbox's jobs. }
        timeouts: { type: integer, description: 'The leases that ran out since its last ack or renewal, if any.' }
    RouteReport:
      type: object
      description: Each list of receivers has at most 100 entries.
      required: [topic, agents, groups, mailboxes, counts, nodes, nearMisses, missing]
      properties:
        topic: { type: string }
        agents:
          type: array
          description: The live subscribers. For a capability, the agents that have it.
          items:
            type: object
            required: [agentId, node, pattern]
            properties:
              agentId: { type: string }
              node: { type: string }
              pattern: { type: string, description: One of its patterns that match. }
              stream: { type: boolean, description: True for a subscription over HTTP. }
        groups:
          type: array
          description: One member of each group gets the message.
          items:
            type: object
            required: [group, pattern, mailbox]
            properties:
              group: { type: string }
              pattern: { type: string }
              mailbox: { $ref: '#/components/schemas/MailboxName' }
        mailboxes:
          type: array
          description: Those of agents and capabilities store only assured messages.
          items:
            type: object
            required: [name, node, consumers]
            properties:
              name: { $ref: '#/components/schemas/MailboxName' }
              node: { type: string }
              consumers: { type: integer }
        counts:
          type: object
          description: The full lengths of the three lists.
          required: [agents, groups, mailboxes]
          properties:
            agents: { type: integer }
            groups: { type: integer }
            mailboxes: { type: integer }
        nodes: { type: array, items: { type: string }, description: The nodes of all receivers. }
        nearMisses:
          type: array
          description: If there is no receiver, up to 10 patterns that almost match.
          items:
            type: object
            required: [pattern, reason, owner]
            properties:
              pattern: { type: string }
              reason: { $ref: '#/components/schemas/MissReason' }
              owner: { type: string, description: One agent or mailbox that has the pattern. }
        missing: { $ref: '#/components/schemas/Missing' }
        limited: { type: boolean, description: True if the token's rights may hide receivers. Absent otherwise. }
    MissReason:
      type: string
      description: |
        These patterns miss the topic `orders.eu.new`:

        - `case`: `Orders.eu.new`.
        - `wildcard`: `orders.*` or `orders.>`, where `orders.**` would match.
        - `typo`: `order.eu.new`.
        - `extra-level`: `shop.orders.eu.new`.
        - `missing-level`: `orders.new`.
      enum: [case, wildcard, typo, extra-level, missing-level]

    # Rights.
    Whoami:
      type: object
      required: [name, node, clustered, needsToken, may]
      properties:
        name:
          type: string
          description: The `agentId` that the token gets by itself, or `http` without a token.
        owner: { type: string, description: The owner of its ids and conversations. Absent if that is `name`. }
        node: { type: string, description: The node that responded. }
        clustered: { type: boolean, description: 'Whether the node has a mesh port, and so serves `listNodes`.' }
        needsToken: { type: boolean, description: Whether the node requires tokens. }
        ownUserOnly: { type: boolean, description: 'Whether the node serves only the user who runs it, and root.' }
        may:
          type: object
          required: [readTopics, changeTopics, readBus]
          properties:
            readTopics: { type: boolean, description: Read the dead letters and mailboxes of at least one topic. }
            changeTopics: { type: boolean, description: Change those of at least one topic. }
            readBus: { type: boolean, description: Read the other routes for admins. }
        token:
          type: object
          description: Present with `explain=true`.
          required: [subject, name, grant, entries]
          properties:
            subject: { type: [string, 'null'] }
            name: { type: string }
            grant:
              description: The rights in the token's claim.
              oneOf: [{ $ref: '#/components/schemas/Grant' }, { type: 'null' }]
            entries:
              type: array
              description: The entries of the rights file that apply.
              items:
                type: object
                required: [place, grant]
                properties:
                  place: { type: string, description: 'Where it stands in the file, such as `claims.groups.red`.' }
                  grant: { $ref: '#/components/schemas/Grant' }
    Grant:
      type: object
      description: Rights such as `publish`, `subscribe` and `admin`, as `guides/security.md` describes them.
    Explanation:
      type: object
      required: [allowed, reason, findings, token]
      properties:
        allowed: { type: boolean }
        reason: { type: string, description: A sentence for people. }
        findings:
          type: array
          description: One for each source that limits the agent.
          items:
            type: object
            required: [source, allows, rules]
            properties:
              source: { type: string, enum: [token, file] }
              allows: { type: boolean }
              rules: { type: array, items: { type: string }, description: Its rules that bear on the question. }
        entries:
          type: array
          items: { type: string }
          description: The entries of the rights file that apply, if one of them goes by subject or by claim.
        token:
          type: string
          enum: [session, not-required, unknown]
          description: >-
            Where the agent's token came from. With `unknown`, no session was found, and the decision is that for a
            token without rights.
        tokenSubject: { type: string, description: "The `sub` of a connected agent's token, if that is not its name." }
        revokedBefore:
          $ref: '#/components/schemas/Time'
          description: The `issuedBefore` of the agent's revocation, if it has one. It does not change `allowed`.

    # Dead letters.
    DeadLetterPage:
      type: object
      required: [letters, cursor, missing]
      properties:
        letters: { type: array, items: { $ref: '#/components/schemas/DeadLetter' }, description: Newest first. }
        cursor: { $ref: '#/components/schemas/Cursor' }
        missing: { $ref: '#/components/schemas/Missing' }
    DeadLetter:
      type: object
      required: [id, kind, cause, mailbox, topic, from, size, storedAt, diedAt, failures, reason, advice]
      properties:
        id: { type: string, description: 'Has the form `<shard>-<number>`, or in a cluster `<shard>-<number>@<node>`.' }
        kind: { $ref: '#/components/schemas/LetterKind' }
        cause: { $ref: '#/components/schemas/LetterCause' }
        mailbox: { $ref: '#/components/schemas/MailboxName' }
        topic: { type: string }
        from: { type: string }
        size:
          type: integer
          description: The bytes of its frame, or of its payload if that is large or compressed.
        storedAt: { $ref: '#/components/schemas/Time' }
        diedAt: { $ref: '#/components/schemas/Time', description: When it became a dead letter. }
        failures: { type: integer, description: The number of failed attempts. }
        reason: { type: string, description: 'That of the last nack, or empty. A list cuts it at 200 characters.' }
        advice: { type: string, description: What to do about it. }
        hidden: { $ref: '#/components/schemas/HiddenTopic' }
    LetterKind:
      type: string
      description: The kind of failure. "Dead letters" in `implementers/protocol.md` explains each.
      enum: [network-timeout, agent-unavailable, message-corruption, circuit-breaker, poison-message, unknown-error]
    LetterCause:
      type: string
      description: |
        - `attempts`, `consumers`: too many attempts, or too many different consumers, have failed.
        - `rejected`: a nack forbade retries.
        - `expired`: it waited longer than its `ttl` or `mailboxAge`.
        - `checksum`, `crash`: it is damaged, or it crashed a shard twice.
        - `too-large`: the broker restarted with a smaller `maxPayload`.
      enum: [attempts, consumers, rejected, expired, checksum, crash, too-large]
    DeadLetterDetail:
      description: >-
        Begin to download a large `payload` within half a minute. `error` is `PAYLOAD_GONE`, `BAD_PACKING` or
        `PAYLOAD_TOO_LARGE`.
      allOf:
        - $ref: '#/components/schemas/DeadLetter'
        - $ref: '#/components/schemas/Content'
        - type: object
          required: [priority, headers, key, messageId, attempts, lives]
          properties:
            priority: { $ref: '#/components/schemas/Priority' }
            headers: { type: object, additionalProperties: { type: string } }
            key: { type: [string, 'null'] }
            messageId: { type: [string, 'null'], description: In hexadecimal unless it is text. }
            stack:
              type: string
              description: >-
                The stack of the error in the last nack, cut at 2 KiB. Absent if the consumer sent none, or the letter
                is `hidden`.
            attempts:
              type: array
              items: { $ref: '#/components/schemas/FailedAttempt' }
              description: The last ten, oldest first.
            lives:
              type: array
              description: Up to four earlier lives of a replayed message, oldest first.
              items:
                type: object
                required: [storedAt, diedAt, cause, failures, attempts]
                properties:
                  storedAt: { $ref: '#/components/schemas/Time' }
                  diedAt: { $ref: '#/components/schemas/Time' }
                  cause: { $ref: '#/components/schemas/LetterCause' }
                  failures: { type: integer }
                  attempts: { type: array, items: { $ref: '#/components/schemas/FailedAttempt' } }
    FailedAttempt:
      type: object
      required: [at, consumer, outcome, reason]
      properties:
        at: { $ref: '#/components/schemas/Time', description: When it failed. }
        consumer: { type: string }
        outcome:
          type: string
          enum: [nack, timeout, left]
          description: A `timeout` is that of the lease or of heartbeats.
        reason: { type: string, description: 'That of the nack, or empty.' }
        ailing: { type: boolean, description: True if the consumer had just failed on another message. }
        putOff: { type: boolean, description: True if the nack said when to try again. }
        others: { type: integer, description: The other messages that the consumer had in flight when it disconnected. }
        wait: { type: number, description: 'The time before the next attempt, if one was planned and not immediate.' }
    LetterCount:
      type: object
      required: [done, refused, cursor, missing]
      properties:
        done: { type: integer, description: The number of letters that were replayed or purged. }
        refused:
          type: array
          description: Up to ten letters that could not be replayed. They remain.
          items:
            type: object
            required: [id, code]
            properties:
              id: { type: string }
              code: { type: string, description: The error code. }
        cursor: { $ref: '#/components/schemas/Cursor' }
        missing: { $ref: '#/components/schemas/Missing' }

    # Mailboxes and their jobs.
    MailboxPage:
      type: object
      required: [mailboxes, cursor, missing]
      properties:
        mailboxes: { type: array, items: { $ref: '#/components/schemas/Mailbox' }, description: Sorted by name. }
        cursor: { $ref: '#/components/schemas/Cursor' }
        missing: { $ref: '#/components/schemas/Missing' }
    Mailbox:
      type: object
      required: [name, kind, pattern, node, shard, waiting, unacked, bytes, consumers, oldest, unusedSince]
      properties:
        name: { $ref: '#/components/schemas/MailboxName' }
        kind: { $ref: '#/components/schemas/MailboxKind' }
        pattern: { type: string, description: The topics that it stores. }
        node: { type: string }
        shard: { type: integer }
        waiting: { type: integer, description: The messages that are queued. }
        unacked: { type: integer, description: The messages that are in flight. }
        delayed:
          type: integer
          description: The waiting messages that are not due yet, including suspended tasks. Absent if all are due.
        bytes: { type: integer, format: int64, description: 'The size of its messages, without finished tasks.' }
        consumers: { type: integer }
        needed:
          type: integer
          description: >-
            For a capability, how many workers it would take to run all its due and running jobs concurrently.
        paused: { type: boolean, description: True while recovery has paused the mailbox. Absent otherwise. }
        refuses:
          type: string
          description: >-
            Why it refuses new work: `disk-full`, `disk-failing`, or the code of a finding such as `mailbox-full`.
            Absent if it takes work.
        oldest:
          type: [integer, 'null']
          format: int64
          description: Since when its oldest waiting message is due. Null if none is due.
        unusedSince: { type: [integer, 'null'], format: int64, description: Since when it has had no consumers. }
    MailboxKind: { type: string, enum: [agent, group, capability] }
    JobPage:
      type: object
      required: [jobs, cursor]
      properties:
        jobs:
          type: array
          items: { $ref: '#/components/schemas/Job' }
          description: In the order in which they came.
        cursor: { $ref: '#/components/schemas/Cursor' }
        backlog:
          type: object
          description: Who has how many jobs waiting. Only on the first page, while tasks wait for a capability.
          required: [largest, others]
          properties:
            largest:
              type: array
              description: Up to ten, the largest first.
              items:
                type: object
                required: [asker, tenant, waiting]
                properties:
                  asker: { type: [string, 'null'], description: Null for plain jobs. }
                  tenant: { type: [string, 'null'] }
                  waiting: { type: integer }
            others: { type: integer, description: The sum of the rest. }
    Job:
      type: object
      required:
        [offset, state, task, consumer, from, topic, messageId, key, priority, storedAt, age, dueIn, attempts, reason,
         size, payload]
      properties:
        offset: { type: integer, format: int64, description: Names the job in this mailbox. }
        state: { $ref: '#/components/schemas/JobState' }
        needsReader:
          type: boolean
          description: >-
            True if it waits because it is large or compressed, and the mailbox has only consumers that cannot read
            that. Absent otherwise.
        task:
          type: [object, 'null']
          description: Null for a plain job.
          required: [id, address]
          properties:
            id: { type: string }
            address: { type: string }
        consumer:
          type: [string, 'null']
          description: The agent that has a running job. It may only have prefetched it.
        from: { type: string }
        topic: { type: string }
        messageId: { type: [string, 'null'], description: In hexadecimal unless it is text. }
        key: { type: [string, 'null'] }
        priority: { $ref: '#/components/schemas/Priority' }
        storedAt: { $ref: '#/components/schemas/Time' }
        age: { type: integer, format: int64, description: The time since `storedAt`. }
        dueIn:
          type: [integer, 'null']
          format: int64
          description: The time until a delayed, resting or suspended job is due.
        attempts: { type: integer, description: The number of failed and running attempts. }
        reason: { type: string, description: 'That of the last nack, or empty.' }
        size: { type: integer, description: The bytes of the whole payload. }
        payload:
          description: Null if the job is `hidden`.
          oneOf: [{ $ref: '#/components/schemas/PayloadPreview' }, { type: 'null' }]
        hidden: { $ref: '#/components/schemas/HiddenTopic' }
    JobState:
      type: string
      description: >-
        A job is `blocked` behind an earlier job with its key, `delayed` by its publisher, or `resting` before a retry.
        `suspended` is a durable task that waits without a worker.
      enum: [waiting, blocked, delayed, resting, running, suspended]
    JobRemoval:
      type: object
      required: [mailbox, job]
      properties:
        mailbox: { $ref: '#/components/schemas/MailboxName' }
        job: { $ref: '#/components/schemas/Job', description: As it was just before. }
    Release:
      type: object
      required: [mailbox, agentId, released, others]
      properties:
        mailbox: { $ref: '#/components/schemas/MailboxName' }
        agentId: { type: string }
        released: { type: integer, description: The number of jobs that were taken from the agent. }
        others: { type: integer, description: The number of remaining consumers. }
    MailboxRemoval:
      type: object
      required: [name, purged]
      properties:
        name: { $ref: '#/components/schemas/MailboxName' }
        purged: { type: integer, description: The number of messages that were removed with it. }

    # Work, quotas and supervisors.
    WorkPage:
      type: object
      required: [rows, omitted, totals, missing]
      properties:
        rows:
          type: array
          items: { $ref: '#/components/schemas/WorkRow' }
          description: Those in trouble come first. The list ends at 200 rows or 64 KiB.
        omitted: { type: integer, description: The number of rows that did not fit. }
        totals: { $ref: '#/components/schemas/TaskCounts', description: Also counts the tasks of the omitted rows. }
        missing: { $ref: '#/components/schemas/Missing' }
    WorkRow:
      type: object
      required: [to, counts, recent, causes, failing, lastError, errors]
      properties:
        to: { $ref: '#/components/schemas/MailboxName' }
        counts:
          $ref: '#/components/schemas/TaskCounts'
          description: As `listTasks` counts them, with subtasks, and with finished tasks for `taskAge`.
        recent:
          type: [object, 'null']
          description: Covers the done tasks among the last 100 that are done or failed. Null without any.
          required: [median, p95, tokens]
          properties:
            median: { type: integer, format: int64, description: Of the time from submission to result. }
            p95: { type: integer, format: int64, description: Of the same time. }
            tokens: { type: integer, format: int64, description: The mean. }
        causes:
          type: array
          items: { $ref: '#/components/schemas/Waiting' }
          description: >-
            The reasons to wait that mean trouble, which are `no-worker`, `breaker`, `backoff`, `pause`, `quota`, `room` and `host`.
        failing:
          type: [object, 'null']
          description: Null unless at least three, and half, of the last 20 tasks within 15 minutes have failed.
          required: [failed, of]
          properties:
            failed: { type: integer }
            of: { type: integer }
        lastError:
          type: [string, 'null']
          description: >-
            The message of a recent failed attempt, while failures are the trouble. Null otherwise, or if the token may
            not read payloads.
        errors:
          type: [array, 'null']
          description: The five most frequent. Null if the token may not read payloads.
          items:
            type: object
            required: [example, count, filter]
            properties:
              example: { type: string }
              count: { type: integer }
              filter: { type: string, description: Pass it to `listTasks` as `error` to list these tasks. }
    QuotaPage:
      type: object
      required: [quotas, total, missing]
      properties:
        quotas:
          type: array
          items: { $ref: '#/components/schemas/Quota' }
          description: Those with the most waiters come first. The list ends at 96 KiB.
        total: { type: integer, description: Also counts the quotas that did not fit. }
        missing: { $ref: '#/components/schemas/Missing' }
    Quota:
      type: object
      required: [name, node, limits, used, running, waiting, longestWait, pausedFor, waiters]
      properties:
        name: { type: string }
        node: { type: string, description: Its home. }
        limits:
          type: object
          description: Null means no limit.
          required: [requests, tokens, concurrency]
          properties:
            requests: { type: [integer, 'null'], format: int64 }
            tokens: { type: [integer, 'null'], format: int64 }
            concurrency: { type: [integer, 'null'], format: int64 }
        used:
          type: object
          description: In the last minute.
          required: [requests, tokens]
          properties:
            requests: { type: integer, format: int64 }
            tokens: { type: integer, format: int64 }
        running: { type: integer, description: The calls that have their turn. }
        waiting: { type: integer, description: The calls that wait for it. }
        longestWait: { type: integer, format: int64, description: It is 0 without a waiter. }
        pausedFor: { type: integer, format: int64, description: It is 0 without a pause. }
        waiters:
          type: array
          description: The first five.
          items:
            type: object
            required: [agentId, task, priority, tokens, waited]
            properties:
              agentId: { type: string }
              task: { type: [string, 'null'], description: The address of its task. }
              priority: { $ref: '#/components/schemas/Priority' }
              tokens: { type: integer, format: int64 }
              waited: { type: integer, format: int64 }
    SupervisorReport:
      type: object
      required: [capability, host, min, max, key, slots, leaving, isFailing, crashes]
      properties:
        capability: { type: string, maxLength: 200, description: What it runs. }
        host: { type: string, maxLength: 200, description: Where it runs. }
        min: { $ref: '#/components/schemas/WorkerNumber', description: The fewest workers that it runs. }
        max: { $ref: '#/components/schemas/WorkerNumber', description: The most workers that it runs. }
        key:
          type: string
          maxLength: 200
          description: >-
            A random secret. The workers are named `<capability>-<hash of the key>-<slot>`, so a supervisor speaks only
            for its own.
        slots:
          type: array
          items: { $ref: '#/components/schemas/WorkerNumber' }
          maxItems: 256
          description: The numbers of its workers.
        leaving:
          type: array
          items: { $ref: '#/components/schemas/WorkerNumber' }
          maxItems: 256
          description: Those that should get no new job until the next report, for 15 s at most.
        isFailing: { type: boolean, description: 'None of its workers gets to work, so others should take its portion.' }
        crashes:
          type: array
          description: The failures since the last report.
          items:
            type: object
            required: [slot, kind, how, wait]
            properties:
              slot: { $ref: '#/components/schemas/WorkerNumber' }
              kind: { type: string, enum: [died, hung, cannot-start] }
              how: { type: string, maxLength: 200, description: Such as `ended with exit code 1`. }
              wait: { type: integer, minimum: 0, description: The time until the next start. }
          maxItems: 32
    WorkerNumber: { type: integer, minimum: 0, maximum: 256 }
    Assignment:
      type: object
      required: [wanted, states, silences, restarts, fellows, failing, stranger, addresses]
      properties:
        wanted: { type: integer, description: How many workers the supervisor should run. }
        states:
          type: array
          items: { $ref: '#/components/schemas/WorkerState' }
          description: One for each of `slots`.
        silences:
          type: array
          items: { type: [number, 'null'] }
          description: For each of `slots`, how long the broker has waited for a sign of life. Null if it cannot tell.
        holdsJobs:
          type: array
          items: { type: boolean }
          description: For each of `slots`, whether the worker has a job.
        restarts:
          type: array
          description: The open restarts. Carry out each `entry` once.
          items:
            type: object
            required: [slot, entry]
            properties:
              slot: { type: integer }
              entry: { type: string, description: The id of its entry in the record of recovery. }
        fellows: { type: integer, description: The number of all workers of the capability. }
        failing: { type: integer, description: How many of those are stuck or offline. }
        stranger: { type: [string, 'null'], description: A worker of the capability that is not its own. }
        addresses: { type: array, items: { type: string }, description: The addresses that the nodes announce. }
    WorkerState: { type: string, enum: [idle, working, stuck, offline] }

    # The cluster.
    Cluster:
      type: object
      required: [nodes, rights]
      properties:
        nodes:
          type: array
          items: { $ref: '#/components/schemas/ClusterNode' }
          description: As the responding node sees them, itself first.
        rights:
          type: object
          description: Whether rights count. See `nodes.md`.
          required: [enforced, problems]
          properties:
            enforced: { type: boolean, description: 'All running nodes require tokens, and apply the same rules.' }
            problems:
              type: array
              items:
                type: object
                required: [node, problem]
                properties:
                  node: { type: string }
                  problem: { type: string, enum: [unknown, open, other-file, other-admin-rule] }
    Findings:
      type: object
      required: [findings, nodes]
      properties:
        findings:
          type: array
          description: The reasons to refuse work come first.
          items:
            type: object
            required: [event, nodes, message]
            properties:
              event: { type: string, description: 'A stable code, such as `node-sick`.' }
              nodes: { type: array, items: { type: string } }
              setting: { type: string, description: 'The setting that it is about, if any.' }
              mailboxes: { type: array, items: { type: string }, description: 'Some mailboxes that it is about, if any.' }
              refuses: { type: boolean, description: 'True if the bus refuses some work for this reason, or is about to.' }
              message: { type: string, description: The cause and the remedy. }
        nodes:
          type: array
          description: The facts from which the findings follow.
          items: { $ref: '#/components/schemas/ClusterNode' }
    ClusterNode:
      type: object
      description: Each node reports the fields from `version` on itself. They are absent for a node without a link.
      required: [node, state, since, incarnation, addresses, roundTrip, agents, bytesIn, bytesOut]
      properties:
        node: { type: string }
        state:
          type: string
          enum: [joining, alive, suspect, dead, left]
          description: >-
            Of a `joining` node, only the address is known. A `suspect` one has been silent for a while, a `dead` one is
            given up, and one that has `left` said goodbye.
        since: { $ref: '#/components/schemas/Time', description: When that state began. }
        incarnation: { type: integer, format: int64, description: 'A number that rises with each start, or 0 if unknown.' }
        addresses: { type: array, items: { type: string }, description: Up to eight at which it can be joined. }
        protocol: { type: integer, description: Its protocol number. It is absent while there is no link to the node. }
        roundTrip: { type: [number, 'null'], description: 'Null if it is not measured, and for the responding node.' }
        agents:
          type: integer
          description: >-
            The number of its agents in the directory. It says nothing about a node that is `dead` or `joining`.
        bytesIn: { type: integer, format: int64, description: Received on the links with it. }
        bytesOut: { type: integer, format: int64, description: Sent on the links with it. }
        waiting:
          type: integer
          description: >-
            The mailboxes that wait until it returns with its data directory, or is declared lost. Absent if none waits.
        stranded:
          type: integer
          description: The mailboxes whose home it still is, although it does not serve. Only `/v1/findings` counts them.
        hasRevocations:
          type: boolean
          description: True for another node that answers in time, and exchanges revocations with this one.
        version: { type: string, description: That of its flowbus package. }
        announce: { type: string, description: 'The URL at which agents reach it, if it has one.' }
        zone: { type: string, description: 'Its zone, if it has one.' }
        machine: { type: string, description: An id that the nodes on one machine share. It may change when the machine boots. }
        replicas: { type: integer, description: Its setting `replicas`. }
        journal: { type: boolean, description: 'Whether it has a data directory, and so can have mailboxes.' }
        retiring:
          type: boolean
          description: True from the start of a retirement until that is cancelled or the node stops.
        leftEmpty:
          type: boolean
          description: Whether it had retired, or had no data directory, when it left. Absent unless a running node saw it leave.
        mailboxes: { type: integer, description: The mailboxes that live on it. }
        copies: { type: integer, description: The copies that it keeps for other nodes. }
        uncopied:
          type: integer
          description: Its mailboxes without a complete copy on another node. Always 0 if `replicas` is 1.
        archiveUncopied:
          type: integer
          description: Its mailboxes whose copy, or next home, may still lack archived tasks.
        cold:
          type: integer
          description: Its large mailboxes whose standby is still to be filled. Absent if there are none.
        unreachable:
          type: array
          items: { type: string }
          description: The live nodes with which it has no link, if any.
        trouble: { type: string, description: 'Why it sends its agents away, if it does.' }
        sick: { type: string, description: 'Why it cannot store, if it cannot.' }
        obstacles:
          type: array
          description: Its other reasons to refuse work, if any. A node of 0.5.0 reports none.
          items:
            type: object
            required: [code]
            properties:
              code: { type: string, description: The code of the finding. }
              mailboxes: { $ref: '#/components/schemas/MailboxSample' }
        unheard: { type: array, items: { type: string }, description: 'The voters that it does not hear, while it lacks a majority.' }
        slowFlush: { type: integer, description: 'About how long its disk takes for a flush, in milliseconds. Absent below a second.' }
        givesUp: { type: boolean, description: 'It is sick, and the other nodes take over its mailboxes and copies.' }
        damage:
          type: object
          description: What its data directory has lost, up to a week before the latest damage.
          required: [at, bytes, behind, lost]
          properties:
            at: { type: integer, description: 'When the latest damage was found, in Unix ms.' }
            bytes: { type: integer, description: The unreadable or missing bytes of its journals. }
            behind: { type: integer, description: 'For a directory from an older snapshot, the ms of writes that it lacks.' }
            lost: { $ref: '#/components/schemas/MailboxSample' }
        archiveLosses:
          type: array
          description: The finished tasks that its archive has lost within a day, and that no other node had.
          items:
            type: object
            required: [mailbox, tasks, at]
            properties:
              mailbox: { type: string }
              tasks: { type: integer }
              at: { type: number, description: 'When the node gave them up, in Unix ms.' }
        clockAhead: { type: integer, description: 'How far its clock is ahead of that of the node that answers, in ms.' }
        rights:
          type: object
          required: [tokens, file, adminNeedsClaim]
          properties:
            tokens: { type: boolean, description: Whether it requires tokens. }
            file: { type: [string, 'null'], description: A digest of its rights file. }
            adminNeedsClaim: { type: boolean, description: 'Whether a token needs the right admin for admin actions. It equals `tokens`, unless the node runs 0.5.0.' }
        setup:
          type: object
          description: What `flowbus cluster check` compares.
          required: [settings, contradictions]
          properties:
            settings:
              type: object
              description: >-
                The settings that should agree between nodes, as text. Secrets are only numbered within this answer, as
                in `secret 1`.
              additionalProperties: { type: string }
            contradictions:
              type: array
              description: Its settings that work against each other.
              items:
                type: object
                required: [setting, message]
                properties:
                  setting: { type: string }
                  message: { type: string }
            certificate:
              type: object
              description: The validity of the certificate in its chain that ends first. Absent without TLS.
              required: [start, end]
              properties:
                start: { $ref: '#/components/schemas/Time' }
                end: { $ref: '#/components/schemas/Time' }
    Retirement:
      type: object
      description: You can stop the node for good once `retiring` is true, `left` is 0, and it keeps no dead letters.
      required: [node, left, retiring, paused]
      properties:
        node: { type: string }
        left: { type: integer, description: The mailboxes and copies that are still on the node. }
        retiring: { type: boolean }
        paused: { type: boolean, description: Too few other nodes can take mailboxes at the moment. }
    Rebalance:
      type: object
      required: [moves, left, nodes, agents]
      properties:
        moves:
          type: array
          description: The first 256 moves of the plan.
          items:
            type: object
            required: [mailbox, from, to, done]
            properties:
              mailbox: { $ref: '#/components/schemas/MailboxName' }
              from: { type: string }
              to: { type: string }
              done: { type: boolean }
        left: { type: integer, description: The moves of the whole plan that are not done. }
        nodes:
          type: array
          description: The nodes that have a data directory.
          items:
            type: object
            required: [node, mailboxes]
            properties:
              node: { type: string }
              mailboxes: { type: integer, description: 'In a dry run, those that it would have.' }
        agents:
          type: object
          description: Repeat the request while some move and some stay.
          required: [moved, stayed, unannounced]
          properties:
            moved: { type: integer, description: 'In a dry run, those that would move.' }
            stayed: { type: integer, description: Those that stayed beyond the fraction of their node. }
            unannounced:
              type: array
              items: { type: string }
              description: The nodes that get no agents, because they announce no address.
    NodeLoss:
      type: object
      required: [nodes, resumed, emptied, partial, waiting]
      properties:
        nodes: { type: array, items: { type: string } }
        resumed:
          $ref: '#/components/schemas/MailboxSample'
          description: These go on from their one remaining node. They lack what the lost nodes have acked without it.
        emptied:
          $ref: '#/components/schemas/MailboxSample'
          description: These had their messages only on the lost nodes.
        partial:
          $ref: '#/components/schemas/MailboxSample'
          description: These lack finished tasks of the lost nodes. Those ids run again, unless another node has them.
        waiting: { $ref: '#/components/schemas/MailboxSample', description: These still wait for another node. }
    MailboxSample:
      type: object
      required: [count, names]
      properties:
        count: { type: integer }
        names: { type: array, items: { $ref: '#/components/schemas/MailboxName' }, description: The first 20. }

    # Recovery.
    RecoveryPage:
      type: object
      required: [node, mode, entries, cursor, patterns]
      properties:
        node: { type: string, description: 'The acting node, or the one that you called if that is silent.' }
        mode: { $ref: '#/components/schemas/RecoveryMode' }
        entries: { type: array, items: { $ref: '#/components/schemas/RecoveryEntry' }, description: Newest first. }
        cursor: { $ref: '#/components/schemas/Cursor' }
        patterns:
          type: array
          description: Up to ten agents that have failed at least three times within a day.
          items:
            type: object
            required: [agentId, failures, since, why]
            properties:
              agentId: { type: string }
              failures: { type: integer }
              since: { $ref: '#/components/schemas/Time' }
              why: { type: string, description: The reason of the latest failure. }
    RecoveryMode:
      type: string
      description: The node's setting `recovery`.
      enum: [propose, auto, 'off']
    RecoveryEntry:
      type: object
      required: [id, at, node, kind, subject, why, what, outcome, state, steps, by, times, until, undo]
      properties:
        id: { type: string }
        at: { $ref: '#/components/schemas/Time', description: When it began. }
        node: { type: string, description: The node that began it. }
        kind: { $ref: '#/components/schemas/EntryKind' }
        subject:
          type: object
          description: What it is about.
          required: [kind, name]
          properties:
            kind: { $ref: '#/components/schemas/SubjectKind' }
            name: { type: string, description: Empty for the cluster. }
        why: { type: string, description: A sentence for people. }
        what: { type: string, description: A sentence for people. }
        outcome: { type: string, description: 'A sentence for people, or empty.' }
        state: { $ref: '#/components/schemas/EntryState' }
        steps:
          type: array
          description: Its actions.
          items:
            type: object
            required: [action, state]
            properties:
              action: { $ref: '#/components/schemas/ActionName' }
              state: { type: string, enum: [waiting, running, done, failed] }
              count: { type: integer, description: 'For `scale`, the number of workers or shards.' }
              keep:
                type: array
                items: { $ref: '#/components/schemas/Priority' }
                description: For `emergency`, the priorities that pass.
        by: { type: [string, 'null'], description: Who requested or approved it. Null if the bus acted by itself. }
        times: { type: integer, description: 'How often it happened, each time within a minute of the last.' }
        until:
          type: [integer, 'null']
          format: int64
          description: When it ends by itself, or has ended. Null without an end.
        undo: { type: [string, 'null'], description: What an undo would do. Null if it is too late. }
    EntryKind:
      type: string
      description: >-
        A person requests an `action`, and the bus makes a `plan`. `forecast`, `memory`, `overload` and `outage` are
        conditions that last. The other kinds report something that happened.
      enum: [action, plan, shards, process, node, takeover, breaker, workers, crash, forecast, memory, overload, outage]
    EntryState:
      type: string
      description: >-
        An entry is open while it is `proposed`, `running` until its effect shows, or `active` while it is in force. The
        other states end it.
      enum: [proposed, running, active, done, failed, undone, dismissed, lapsed]
    SubjectKind: { type: string, enum: [agent, mailbox, capability, type, node, journal, disk, connections, cluster] }
    ActionName: { type: string, enum: [emergency, route-around, restart, reset, scale] }

    # Revocations.
    Revocation:
      type: object
      required: [agentId, issuedBefore]
      properties:
        agentId: { type: string }
        issuedBefore:
          $ref: '#/components/schemas/Time'
          description: >-
            Tokens with an earlier `iat` are refused, and so are those whose `iat` is missing or in the future.
    RevocationResult:
      allOf:
        - $ref: '#/components/schemas/Revocation'
        - type: object
          required: [stored, missing]
          properties:
            stored:
              type: boolean
              description: False if the node has no data directory, and so forgets the revocation when it stops.
            missing:
              type: array
              items: { type: string }
              description: The nodes that have not confirmed it, because they are away. `*` means all other nodes.
    RevocationPage:
      type: object
      required: [revocations, cursor]
      properties:
        revocations: { type: array, items: { $ref: '#/components/schemas/Revocation' } }
        cursor: { $ref: '#/components/schemas/Cursor' }

    # Statistics and health.
    Stats:
      type: object
      required: [window, cluster, nodes, missing]
      properties:
        window: { type: number, description: The window that you asked for. }
        cluster: { $ref: '#/components/schemas/ClusterStats' }
        nodes:
          type: array
          items: { $ref: '#/components/schemas/NodeStats' }
          description: The responding node comes first.
        missing: { $ref: '#/components/schemas/Missing', description: The nodes that `cluster` leaves out. }
    ClusterStats:
      allOf:
        - $ref: '#/components/schemas/Figures'
        - type: object
          required: [stored]
          properties:
            stored:
              description: Null if it is null for one of the nodes.
              oneOf: [{ $ref: '#/components/schemas/Stored' }, { type: 'null' }]
    NodeStats:
      allOf:
        - $ref: '#/components/schemas/Figures'
        - type: object
          required: [node, covered, stored, shards]
          properties:
            node: { type: string }
            covered: { type: integer, description: The milliseconds that the statistics cover. }
            stored:
              description: Null until the node has reported it.
              oneOf: [{ $ref: '#/components/schemas/Stored' }, { type: 'null' }]
            shards: { type: array, items: { $ref: '#/components/schemas/ShardStats' } }
    ShardStats:
      allOf:
        - $ref: '#/components/schemas/Figures'
        - type: object
          required: [shard, state]
          properties:
            shard: { type: integer }
            state:
              type: string
              enum: [active, standby, sleeping, unresponsive]
              description: >-
                A shard on `standby` gets no new agents, a `sleeping` one has no process yet, and an `unresponsive` one
                has been stuck or down for 3 s.
    Stored:
      type: object
      description: What is kept now.
      required: [backlog, deadLetters]
      properties:
        backlog:
          type: integer
          format: int64
          description: The messages in mailboxes that are due and not in flight.
        deadLetters: { type: integer, format: int64 }
    Figures:
      type: object
      required: [latency, liveLatency, throughput, reliability, resource]
      properties:
        latency: { $ref: '#/components/schemas/Latency', description: Includes the wait in a mailbox. }
        liveLatency:
          $ref: '#/components/schemas/Latency'
          description: Of live messages alone. A queue of long jobs does not raise it.
        throughput:
          type: object
          required: [messagesPerSecond, bytesPerSecond, deliveriesPerSecond, peakThroughput, peakBytesPerSecond]
          properties:
            messagesPerSecond: { type: number, description: Published messages. }
            bytesPerSecond: { type: number, description: The bytes of their frames. }
            deliveriesPerSecond: { type: number, description: Messages handed to subscribers and consumers. }
            peakThroughput:
              type: number
              description: >-
                The messages published in the busiest second. For a cluster, the sum of the peaks of its nodes.
            peakBytesPerSecond: { type: number, description: The same for bytes. }
        reliability:
          type: object
          required: [errors, errorRate, successRate, retryRate, deadLetters, restarts]
          properties:
            errors:
              type: integer
              format: int64
              description: Refused publishes, also over HTTP, plus dropped live messages and new dead letters.
            errorRate: { type: number, description: 'The fraction of errors, from 0 to 1.' }
            successRate: { type: number, description: 'The fraction of successes. Without traffic, it is 1.' }
            retryRate: { type: number, description: The fraction of deliveries from mailboxes that repeat an earlier one. }
            deadLetters: { type: integer, format: int64, description: New dead letters. }
            restarts: { type: integer, description: Processes of shards that were replaced. }
        resource:
          type: object
          required: [cpuUtilization, memoryUsage, networkUtilization, connectionCount]
          properties:
            cpuUtilization: { type: number, description: Processor time per second. 1 is a whole core. }
            memoryUsage:
              type: integer
              format: int64
              description: Resident bytes. Shared memory counts once for each process that has touched it.
            networkUtilization:
              type: number
              description: Bytes of frames per second, from and to agents and other nodes.
            connectionCount: { type: integer, description: Open connections of agents. }
    Latency:
      type: object
      description: Milliseconds from publisher to subscriber. The times are null without samples.
      required: [p50, p95, p99, average, jitter, samples]
      properties:
        p50: { type: [number, 'null'] }
        p95: { type: [number, 'null'] }
        p99: { type: [number, 'null'] }
        average: { type: [number, 'null'] }
        jitter: { type: [number, 'null'], description: The standard deviation. }
        samples: { type: integer, format: int64, description: The deliveries that were timed. }
    StatsHistory:
      type: object
      required: [at, series, nodes, missing]
      properties:
        at:
          type: array
          items: { $ref: '#/components/schemas/Time' }
          description: The start of each minute, oldest first. The last minute is still running.
        series:
          type: object
          additionalProperties: { type: array, items: { type: [number, 'null'] } }
          description: >-
            An array as long as `at` for each field of `latency`, `throughput`, `reliability` and `resource` in
            `Figures`, such as `p99`. A minute in which no node ran is null. `liveP50`, `liveP95` and `liveP99` are the
            only series of `liveLatency`. `nodes` counts the nodes that ran, and `unresponsive` the seconds in which
            their shards were unresponsive.
        nodes: { type: array, items: { type: string }, description: The nodes that the history covers. }
        missing: { $ref: '#/components/schemas/Missing' }
    Health:
      type: object
      required: [status]
      properties:
        status: { type: string, const: ok }
    Readiness:
      type: object
      required: [ready, reasons]
      properties:
        ready: { type: boolean }
        reasons: { type: array, items: { type: string }, description: 'Why the node is not ready, and how to fix it.' }
        findings:
          type: array
          items: { type: string }
          description: >-
            The codes of `/v1/findings`. They do not change the status. Absent if there are none, or if the mesh
            does not answer within 250 ms.
        warnings:
          type: array
          items: { type: string }
          description: >-
            Says that the disk or the journal is full, or nearly so. The node stays ready, so that workers can free
            space.
        withoutRoom:
          type: array
          items: { type: integer }
          description: The shards that could not start for lack of shared memory, if any. The node stays ready.
        recovering:
          type: array
          description: >-
            The shards that are reading their journals, if any. Their mailboxes give `MAILBOX_UNAVAILABLE` meanwhile.
          items:
            type: object
            required: [shard, messages, share]
            properties:
              shard: { type: integer }
              messages: { type: integer, format: int64, description: The messages read so far. }
              share: { type: number, description: 'The fraction read so far, from 0 to 1.' }
