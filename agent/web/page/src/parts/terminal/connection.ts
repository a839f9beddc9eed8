// Connects a screen to a command in a task, through a WebSocket.
import { type Refusal, type Schema, bearerKey, urlOf } from '../../api';
import { type TaskPath, taskPath } from '../../lib/address';
import type { Screen } from './screen';

/** A WebSocket cannot slow its sender down. So the connection ends when this much waits in either direction. */
const MAX_BACKLOG = 8 << 20;
/** The agent accepts up to 512 KiB in a message. */
const MESSAGE_BYTES = 64 << 10;

const FLOODED: Refusal = {
  code: 'too_large',
  message: 'the terminal was closed, because it could not keep up with the output',
  hint: 'send long output to a file or a pager',
};
const NOT_READ: Refusal = {
  code: 'too_large',
  message: 'the terminal was closed, because the task did not read its input',
  hint: null,
};
const LOST: Refusal = { code: 'no_agent', message: 'the connection is lost', hint: null };
const REJECTED: Refusal = {
  code: 'no_agent',
  message: 'cannot connect to the agent',
  hint: 'if the rest of the page works, a proxy may be blocking WebSockets',
};

export type TerminalEvent = Schema<'TerminalEvent'>;

function open(task: TaskPath, command: string[], { terminal }: Screen): WebSocket {
  const query = { rows: terminal.rows, columns: terminal.cols, command };
  const path = urlOf('/v1/jobs/{owner}/{name}/tasks/{index}/terminal', { path: taskPath(task), query });
  const origin = location.origin.replace(/^http/, 'ws');
  const socket = new WebSocket(origin + path, ['covey.terminal', `covey.key.${bearerKey.value}`]);
  socket.binaryType = 'arraybuffer';
  return socket;
}

/** Reports the start, and then the exit or an error. Returns the function that hangs up. */
export function connect(
  task: TaskPath,
  command: string[],
  screen: Screen,
  report: (event: TerminalEvent) => void,
): () => void {
  const { terminal } = screen;
  const socket = open(task, command, screen);
  const encoder = new TextEncoder();
  const listeners = [
    terminal.onData((text) => send(encoder.encode(text))),
    terminal.onBinary((text) => send(Uint8Array.from(text, (byte) => byte.charCodeAt(0)))),
    terminal.onResize(sendSize),
  ];

  function hangUp() {
    for (const listener of listeners) listener.dispose();
    socket.onmessage = null;
    socket.onclose = null;
    socket.close();
  }

  function end(event: TerminalEvent) {
    hangUp();
    report(event);
  }

  function send(bytes: Uint8Array<ArrayBuffer>) {
    if (socket.readyState !== WebSocket.OPEN) return;
    if (socket.bufferedAmount > MAX_BACKLOG) return end({ error: NOT_READ });
    for (let start = 0; start < bytes.length; start += MESSAGE_BYTES)
      socket.send(bytes.subarray(start, start + MESSAGE_BYTES));
  }

  function sendSize() {
    const size: Schema<'TerminalSize'> = { rows: terminal.rows, columns: terminal.cols };
    if (socket.readyState === WebSocket.OPEN) socket.send(JSON.stringify(size));
  }

  function show(output: ArrayBuffer) {
    if (screen.backlog <= MAX_BACKLOG) return screen.write(output);
    screen.skip();
    end({ error: FLOODED });
  }

  socket.onclose = () => end({ error: REJECTED });
  socket.onmessage = ({ data }: MessageEvent<ArrayBuffer | string>) => {
    if (typeof data !== 'string') return show(data);
    const event: TerminalEvent = JSON.parse(data);
    if (!event.started) return end(event);
    socket.onclose = () => end({ error: LOST });
    // The window may have changed meanwhile.
    sendSize();
    report(event);
  };
  return hangUp;
}
