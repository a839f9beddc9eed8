// What the agent says about a change or a release.
import { sentence } from '../../lib/format';
import { InfoDialog, openDialog, toast } from '../../ui';
import '../../css/stack.css';

export function Sentences({ list }: { list: string[] }) {
  if (list.length === 0) return null;
  return (
    <ul class="sentences">
      {list.map((text) => (
        <li key={text}>{sentence(text)}</li>
      ))}
    </ul>
  );
}

/** Reports a change. Notes stay until the user has read them. */
export function report(title: string, notes: string[] = []) {
  if (notes.length === 0) return toast(title);
  openDialog(
    <InfoDialog title={title}>
      <Sentences list={notes} />
    </InfoDialog>,
  );
}
