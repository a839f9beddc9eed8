// Serves the page with live reload, and forwards /v1 to a running `covey ui`.
import {
  type IncomingHttpHeaders,
  type IncomingMessage,
  type ServerResponse,
  createServer,
  request,
} from 'node:http';
import { connect } from 'node:net';
import { extname } from 'node:path';
import { type Duplex, pipeline } from 'node:stream';
import { type BuildResult, type Plugin, context } from 'esbuild';
import { OPTIONS, filesOf } from './bundle.ts';

const TYPES: Record<string, string> = { '.html': 'text/html', '.css': 'text/css', '.js': 'text/javascript' };
const RELOAD = "new EventSource('/changes').onmessage = () => location.reload();";

if (!process.argv[2]?.startsWith('http://')) {
  console.error("Usage: npm run dev -- 'LINK', where LINK is the unused link that `covey ui` prints");
  process.exit(2);
}
const agent = new URL(process.argv[2]);
const own = new URL(`http://127.0.0.1:${process.env.PORT ?? 5173}`);
const browsers = new Set<ServerResponse>();
let files = new Map<string, string>();

/** The agent cannot recognize other sites after the headers are rewritten, so this server rejects them. */
function isForeign({ headers }: IncomingMessage) {
  return headers.host !== own.host || (headers.origin ?? own.origin) !== own.origin;
}

const rewritten = (headers: IncomingHttpHeaders) => ({ ...headers, host: agent.host, origin: agent.origin });

function forward(incoming: IncomingMessage, response: ServerResponse) {
  const options = { method: incoming.method, path: incoming.url, headers: rewritten(incoming.headers) };
  const outgoing = request(agent.origin, options, (answer) => {
    response.writeHead(answer.statusCode ?? 502, answer.headers).flushHeaders();
    pipeline(answer, response, () => {});
  });
  outgoing.on('error', () => response.destroy());
  response.on('close', () => outgoing.destroy());
  incoming.pipe(outgoing);
}

function forwardWebSocket(incoming: IncomingMessage, socket: Duplex, head: Buffer) {
  if (isForeign(incoming)) return socket.destroy();
  const headers = Object.entries(rewritten(incoming.headers)).map(([name, value]) => `${name}: ${value}\r\n`);
  const upstream = connect(Number(agent.port), agent.hostname);
  upstream.write(`GET ${incoming.url} HTTP/1.1\r\n${headers.join('')}\r\n`);
  upstream.write(head);
  pipeline(socket, upstream, socket, () => {});
}

function serve(incoming: IncomingMessage, response: ServerResponse) {
  const { url = '/' } = incoming;
  if (isForeign(incoming)) return response.writeHead(403).end(`Use ${own.origin}\n`);
  if (url.startsWith('/v1/')) return forward(incoming, response);
  if (url === '/changes') {
    response.writeHead(200, { 'content-type': 'text/event-stream' }).flushHeaders();
    browsers.add(response);
    return response.on('close', () => browsers.delete(response));
  }
  const name = url.slice(1) || 'index.html';
  if (!files.has(name)) return response.writeHead(404).end();
  response.writeHead(200, { 'content-type': `${TYPES[extname(name)]}; charset=utf-8` }).end(files.get(name));
}

function publish(result: BuildResult) {
  if (result.errors.length > 0) return;
  files = filesOf(result);
  files.set('main.js', RELOAD + files.get('main.js'));
  for (const browser of browsers) browser.write('data: changed\n\n');
}

const plugins: Plugin[] = [{ name: 'publish', setup: (build) => build.onEnd(publish) }];
const bundler = await context({ ...OPTIONS, sourcemap: 'inline', plugins });
await bundler.watch();
createServer(serve)
  .on('upgrade', forwardWebSocket)
  .listen(Number(own.port), own.hostname, () => console.log(`Open ${own.origin}/${agent.hash}`));
