// Bundles the page: npm run build -- [--out DIRECTORY]
import { existsSync, mkdirSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { build } from 'esbuild';
import { OPTIONS, filesOf } from './bundle.ts';

/** Leaves unchanged files alone, because cargo recompiles the agent when their times change. */
function write(directory: string, files: Map<string, string>) {
  mkdirSync(directory, { recursive: true });
  for (const [name, text] of files) {
    const path = join(directory, name);
    if (!existsSync(path) || readFileSync(path, 'utf8') !== text) writeFileSync(path, text);
  }
  for (const name of readdirSync(directory)) {
    const isChunk = /-[A-Z0-9]{8}\.js$/.test(name);
    if (isChunk && !files.has(name)) rmSync(join(directory, name));
  }
}

const { values } = parseArgs({ options: { out: { type: 'string' } } });
// esbuild has already printed its errors.
const result = await build({ ...OPTIONS, minify: true }).catch(() => process.exit(1));
write(values.out ?? 'dist', filesOf(result));
