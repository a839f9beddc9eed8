// Open updates, first those that wait for a decision, and the latest that have ended.
import { type Schema, useSummary } from '../api';
import { ago, plural, withCode } from '../lib/format';
import { nameOf } from '../lib/names';
import { Glyph, isOpen } from '../parts/state';
import { CutNote } from '../parts/tables';
import { Update } from '../parts/update';
import { NameLink, Section, Title, useSteady } from '../ui';

function EndedRow({ update }: { update: Schema<'UpdateProgress'> }) {
  return (
    <tr data-row>
      <td class="name">
        <Glyph state={update.state === 'back' ? 'failed' : 'done'} />
        <NameLink of={update} />
      </td>
      <td class="name soft">
        v{update.from} → v{update.to}
      </td>
      <td class="soft">{withCode(update.text)}</td>
      <td class="soft opt">{update.by}</td>
      <td class="num faint">{ago(update.since)}</td>
    </tr>
  );
}

export default function UpdatesView() {
  const { updates, open_updates: total } = useSummary();
  const open = useSteady(updates.filter(isOpen), nameOf);
  const ended = updates.filter((update) => !isOpen(update));
  const waiting = open.filter((update) => update.needs_decision).length;
  return (
    <>
      {total > 0 ? (
        <Title
          heading={`${plural(total, 'update')} under way`}
          lead={`${waiting || 'None'} waiting for a decision.`}
        />
      ) : (
        <Title
          heading="No update is under way"
          lead="A release of a stack starts one, and so does a change to a job."
        />
      )}
      {open.map((update) => (
        <Update key={nameOf(update)} update={update} />
      ))}
      <CutNote shown={open.length} total={total} />
      {ended.length > 0 && (
        <Section heading="Earlier">
          <table>
            <tbody>
              {ended.map((update) => (
                <EndedRow key={nameOf(update)} update={update} />
              ))}
            </tbody>
          </table>
        </Section>
      )}
    </>
  );
}
