// The table of stacks.
import type { Schema } from '../api';
import { link } from '../lib/address';
import { grouped } from '../lib/format';
import { nameOf } from '../lib/names';
import { useSteady } from '../ui';
import { Glyph, toneOf } from './state';
import '../css/stacks.css';

type Stack = Schema<'StackSummary'>;

const MAX_NAMES = 8;

function serviceNames({ name, jobs }: Stack): string {
  const names = jobs.map((job) => (job.startsWith(`${name}-`) ? job.slice(name.length + 1) : job));
  const rest = names.length - MAX_NAMES;
  return names.slice(0, MAX_NAMES).join(', ') + (rest > 0 ? ` and ${rest} more` : '');
}

function Row({ stack }: { stack: Stack }) {
  const tone = toneOf(stack.state);
  return (
    <tr data-row>
      <td class="name">
        <Glyph state={stack.state} />
        <a href={link.stack(stack)}>{nameOf(stack)}</a>
        {stack.copy_of && (
          <span class="faint opt">
            {' '}
            {stack.is_preview ? 'preview' : 'copy'} of {stack.copy_of}
          </span>
        )}
      </td>
      <td class={tone === 'calm' ? 'soft' : tone}>{stack.state}</td>
      <td class="num">
        {grouped(stack.running)}
        <span class="faint">/{grouped(stack.count)}</span>
      </td>
      <td class="soft opt members">{serviceNames(stack)}</td>
      <td class="num soft">
        {stack.failed_release ? (
          <span class="bad">{stack.failed_release} (failed)</span>
        ) : (
          (stack.release ?? '–')
        )}
      </td>
    </tr>
  );
}

const keyOf = (stack: Stack) => `${stack.owner}/${stack.name}`;

/** The caller bounds the list. */
export function StackTable({ stacks }: { stacks: Stack[] }) {
  return (
    <table class="stack-table">
      <thead>
        <tr>
          <th>Stack</th>
          <th>State</th>
          <th class="num">Tasks</th>
          <th class="opt members">Services</th>
          <th class="num">Release</th>
        </tr>
      </thead>
      <tbody>
        {useSteady(stacks, keyOf).map((stack) => (
          <Row key={keyOf(stack)} stack={stack} />
        ))}
      </tbody>
    </table>
  );
}
