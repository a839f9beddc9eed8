// Search: pages, stacks, jobs, tasks, nodes and commands in one list.
import { useState } from 'preact/hooks';
import { usePolled, useSummary } from '../api';
import { navigate } from '../lib/address';
import { showWhatIf } from '../parts/forecast';
import { Glyph } from '../parts/state';
import { Dialog, openDialog, useCloseDialog } from '../ui';
import { openChange } from './change';
import { type Known, type Result, jobNameIn, resultsOf } from './results';

const SEARCH_INTERVAL_MS = 30_000;

/** The summary has only the first jobs and stacks. The agent searches the others. */
function useKnown(search: string): Known {
  const { map, jobs, job_counts, stacks, stack_count } = useSummary();
  const polling = { intervalMs: SEARCH_INTERVAL_MS };
  const asks = search && job_counts.all > jobs.length;
  const found = usePolled('/v1/summary/jobs', asks ? { query: { search }, ...polling } : null);
  const all = usePolled('/v1/stacks', stack_count > stacks.length ? polling : null);
  return { map, jobs: [...jobs, ...(found.data?.items ?? [])], stacks: all.data?.items ?? stacks };
}

function Search() {
  const close = useCloseDialog();
  const [input, setInput] = useState('');
  const [position, setPosition] = useState(0);
  const known = useKnown(jobNameIn(input));
  const results = resultsOf(known, input);
  const selected = Math.min(position, results.length - 1);

  function choose({ href, change, whatIf }: Result) {
    close();
    if (href) navigate(href);
    if (change) openChange(change);
    if (whatIf) showWhatIf(whatIf);
  }

  function onKeyDown(event: KeyboardEvent) {
    const step = { ArrowDown: 1, ArrowUp: results.length - 1, Enter: 0 }[event.key];
    if (step === undefined || results.length === 0) return;
    event.preventDefault();
    if (event.key === 'Enter') choose(results[selected]);
    else setPosition((selected + step) % results.length);
  }

  return (
    <>
      <input
        placeholder="A stack, job, task or node; or: why, logs, restart, drain, whatif …"
        aria-label="Search"
        role="combobox"
        aria-expanded={results.length > 0}
        aria-controls="results"
        aria-activedescendant={results.length > 0 ? `result-${selected}` : undefined}
        autocomplete="off"
        autocapitalize="off"
        spellcheck={false}
        maxLength={120}
        value={input}
        onInput={(event) => {
          setInput(event.currentTarget.value);
          setPosition(0);
        }}
        onKeyDown={onKeyDown}
      />
      <ul id="results" role="listbox" aria-label="Results" hidden={results.length === 0}>
        {results.map((result, i) => (
          <li
            key={i}
            id={`result-${i}`}
            role="option"
            aria-selected={i === selected}
            onClick={() => choose(result)}
          >
            {result.state ? <Glyph state={result.state} /> : <span class="faint mono">$</span>}
            <span class="mono">{result.name}</span>
            <span class="faint">{result.hint}</span>
          </li>
        ))}
      </ul>
      {results.length === 0 && (
        <p class="faint no-result" role="status">
          Nothing has that name.
        </p>
      )}
      <p class="faint keys">
        <kbd>↑</kbd> <kbd>↓</kbd> choose <kbd>Enter</kbd> open <kbd>Esc</kbd> close
      </p>
    </>
  );
}

export function openSearch() {
  openDialog(
    <Dialog title="Search" kind="palette">
      <Search />
    </Dialog>,
  );
}
