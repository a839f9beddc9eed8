// Asks the user when the cell wants a risky change confirmed.
import { question } from '../api/client';
import { sentence } from '../lib/format';
import { useObserved } from '../lib/observable';
import { Closer, FormDialog } from './dialog';

export function Question() {
  const asked = useObserved(question);
  if (!asked) return null;
  return (
    <Closer.Provider value={() => asked.answer(false)}>
      <FormDialog title="Continue?" submit="Continue" grave onSubmit={() => asked.answer(true)}>
        <p>{sentence(asked.text)}</p>
      </FormDialog>
    </Closer.Provider>
  );
}
