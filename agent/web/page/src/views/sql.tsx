// SQL over the history: a statement, its result, the examples and the tables. The statement is in the address.
import { Fragment } from 'preact';
import { useEffect, useState } from 'preact/hooks';
import { type Loaded, type Schema, post, refusalOf, usePolled } from '../api';
import { type ViewProps, link, navigate } from '../lib/address';
import { useDraft } from '../lib/draft';
import { plural, printable, someNodes } from '../lib/format';
import { covey } from '../lib/names';
import { Button, Columns, Command, ErrorText, Note, Placeholder, Section, Title } from '../ui';

const CATALOG_INTERVAL_MS = 3_600_000;
const MAX_ROWS = 200;
const MAX_VALUES = 1200;

function Rows({ sql, answer }: { sql: string; answer: Schema<'SqlAnswer'> }) {
  const { columns, items, missing, truncated } = answer;
  const rows = items.slice(0, Math.min(MAX_ROWS, Math.floor(MAX_VALUES / columns.length)));
  const kinds = columns.map((name) => (rows.some((row) => typeof row[name] === 'string') ? '' : 'num'));
  const count = `${truncated ? 'More than ' : ''}${plural(items.length, 'row')}`;
  const isCut = rows.length < items.length;
  return (
    <>
      {missing.length > 0 && (
        <Note>
          No response from {someNodes(missing)}. Rows from there come from copies, and the last minute may be
          missing.
        </Note>
      )}
      <div class="result" tabIndex={0} role="group" aria-label="Rows">
        <table>
          <thead>
            <tr>
              {columns.map((name, i) => (
                <th class={kinds[i]}>{name}</th>
              ))}
            </tr>
          </thead>
          <tbody>
            {rows.map((row) => (
              <tr>
                {columns.map((name, i) => (
                  <td class={kinds[i]}>{printable(String(row[name] ?? '–'))}</td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      <Note>{isCut ? `${count}; the first ${rows.length} are shown.` : `${count}.`}</Note>
      <div class="stack">
        <Command text={covey('report', 'sql', sql)} />
        {isCut && <Command text={covey('report', 'export', sql)} />}
      </div>
    </>
  );
}

/** Runs the statement once. */
function Result({ sql }: { sql: string }) {
  const [{ data, error }, setResult] = useState<Loaded<Schema<'SqlAnswer'>>>({});
  useEffect(() => {
    post('/v1/sql', { body: { sql } }).then(
      (data) => setResult({ data }),
      (error) => setResult({ error: refusalOf(error) }),
    );
  }, []);
  if (error)
    return (
      <p class="bad note error" role="alert">
        <ErrorText error={error} />
      </p>
    );
  return data ? <Rows sql={sql} answer={data} /> : <Placeholder rows={4} />;
}

function Catalog({ openTable }: { openTable?: string }) {
  const { data, error } = usePolled('/v1/sql/tables', { intervalMs: CATALOG_INTERVAL_MS });
  if (!data) return <Placeholder error={error} />;
  return (
    <>
      <Section heading="Examples">
        <ul class="examples">
          {data.examples.map(({ title, sql }) => (
            <li key={title}>
              <a class="quiet" href={link.page('sql', { q: sql })}>
                {title}
              </a>
            </li>
          ))}
        </ul>
      </Section>
      <Section heading="Tables">
        {data.tables.map((table) => (
          <TableEntry key={table.name} table={table} isOpen={table.name === openTable} />
        ))}
      </Section>
    </>
  );
}

function TableEntry({
  table: { name, about, columns },
  isOpen,
}: {
  table: Schema<'SqlTable'>;
  isOpen: boolean;
}) {
  return (
    <>
      <p class="note">
        <a class="mono quiet" href={link.with({ table: isOpen ? null : name })} aria-expanded={isOpen}>
          {name}
        </a>{' '}
        <span class="soft">{about}</span>
      </p>
      {isOpen && (
        <dl class="facts">
          {columns.map((column) => (
            <Fragment key={column.name}>
              <dt class="mono">{column.name}</dt>
              <dd>{column.about}</dd>
            </Fragment>
          ))}
        </dl>
      )}
    </>
  );
}

export default function SqlView({ query: { q: asked = '', table } }: ViewProps) {
  // What is typed belongs to the statement of the address, so an example does not discard it.
  const [draft, setDraft] = useDraft<string>(`sql ${asked}`);
  const [repeats, setRepeats] = useState(0);
  const text = draft ?? asked;

  function run() {
    const sql = text.trim();
    if (sql === asked) setRepeats(repeats + 1);
    navigate(link.page('sql', { q: sql || null }));
    // Until the address has changed, the field would show the statement before.
    setTimeout(() => setDraft(undefined));
  }

  return (
    <>
      <Title heading="SQL" lead="Query the history of the whole cell, in SQLite's dialect." />
      <Columns aside={<Catalog openTable={table} />}>
        <section class="stack">
          <textarea
            class="statement mono"
            rows={7}
            spellcheck={false}
            autocapitalize="off"
            aria-label="Statement"
            placeholder="select kind, count(*) from events group by kind"
            value={text}
            onInput={(event) => setDraft(event.currentTarget.value)}
            onKeyDown={(event) => event.key === 'Enter' && (event.ctrlKey || event.metaKey) && run()}
          />
          <p>
            <Button kind="main" onClick={run}>
              Run
            </Button>{' '}
            <span class="faint">Ctrl+Enter</span>
          </p>
        </section>
        {asked && (
          <Section heading="Result">
            <Result key={`${repeats} ${asked}`} sql={asked} />
          </Section>
        )}
      </Columns>
    </>
  );
}
