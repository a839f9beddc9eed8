// Generates src/api/schema.d.ts from the agent's OpenAPI description.
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import openapiTS, { astToString } from 'openapi-typescript';

const OUTPUT = 'src/api/schema.d.ts';
/** The client sets these parameters itself, because they change the type of the response. */
const MODES = ['dry_run', 'follow'];

interface Content {
  schema?: { anyOf?: object[] };
  'x-data-schema'?: object;
}

/** The parts of an OpenAPI operation that this script changes. */
interface Operation {
  parameters: { in: string; name: string }[];
  responses: Record<number, { content?: Record<string, Content> }>;
}

/** Gives dry runs and the items of streams their own types. OpenAPI can express neither. */
function separateModes(operation: Operation) {
  // A WebSocket has the status 101.
  if (!operation.responses[200]) return;
  const content = operation.responses[200].content ?? {};
  const isMode = (parameter: Operation['parameters'][number]) =>
    parameter.in === 'query' && MODES.includes(parameter.name);
  const hasDryRun = operation.parameters.some((parameter) => parameter.name === 'dry_run');
  const answers = content['application/json']?.schema?.anyOf;
  if (hasDryRun && answers) {
    content['application/json'] = { schema: answers[0] };
    content['dry-run'] = { schema: answers[1] };
    operation.parameters = operation.parameters.filter((parameter) => !isMode(parameter));
  }
  const events = content['text/event-stream'];
  if (events) {
    events.schema = events['x-data-schema'];
    operation.parameters = operation.parameters.filter((parameter) => !isMode(parameter));
  }
  operation.responses = { 200: operation.responses[200] };
}

const description = JSON.parse(readFileSync('../openapi.json', 'utf8'));
Object.values<object>(description.paths).flatMap(Object.values).forEach(separateModes);
const types = astToString(await openapiTS(description, { defaultNonNullable: false }));
if (!existsSync(OUTPUT) || readFileSync(OUTPUT, 'utf8') !== types) writeFileSync(OUTPUT, types);
