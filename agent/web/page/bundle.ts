// How the page is bundled, for build.ts and dev.ts.
import { readFileSync } from 'node:fs';
import { basename } from 'node:path';
import type { BuildOptions, BuildResult, Metafile } from 'esbuild';

export const OPTIONS = {
  entryPoints: ['src/main.tsx', 'src/retry.ts'],
  outdir: 'dist',
  bundle: true,
  splitting: true,
  format: 'esm',
  target: 'es2023',
  metafile: true,
  write: false,
  logLevel: 'warning',
} satisfies BuildOptions;

/** Lets the browser request the chunks of the first view together with main.js. */
function preloads({ outputs }: Metafile) {
  return outputs['dist/main.js'].imports
    .filter(({ kind }) => kind === 'import-statement')
    .map(({ path }) => `<link rel="modulepreload" href="./${basename(path)}" />`)
    .join('');
}

/** Returns the text of each file by its name. */
export function filesOf({ outputFiles, metafile }: BuildResult) {
  if (!outputFiles || !metafile) throw new Error('esbuild must run with `metafile` and without `write`');
  const html = readFileSync('index.html', 'utf8').replace('</head>', `${preloads(metafile)}</head>`);
  const files = new Map([['index.html', html]]);
  for (const { path, text } of outputFiles) {
    const name = basename(path);
    // main.css already includes the styles of every chunk.
    if (name.endsWith('.js') || name === 'main.css') files.set(name, text);
  }
  return files;
}
