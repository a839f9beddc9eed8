// The fixes of a problem: for each a button if the page can help, and the command to copy.
import type { ComponentChildren } from 'preact';
import type { Schema } from '../api';
import { pathOf, useAddress } from '../lib/address';
import { withCode } from '../lib/format';
import { SetSecretDialog } from '../parts/secrets';
import { Button, Command, classes, openDialog } from '../ui';
import { ActionButton } from './change';
import { DoctorDialog, EventsDialog, LogDialog, VersionsDialog } from './dialogs';
import { type Lead, leadOf } from './leads';

type Fix = Schema<'Fix'>;

function LeadButton({ lead, isMain, fix }: { lead: Lead; isMain: boolean; fix?: Fix }) {
  const kind = isMain ? 'main' : undefined;
  const opener = (label: string, dialog: ComponentChildren) => (
    <Button kind={kind} onClick={() => openDialog(dialog)}>
      {label}
    </Button>
  );
  switch (lead.to) {
    case 'change':
      return <ActionButton change={lead.changes} kind={kind} suggestion={fix} />;
    case 'view':
      return (
        <a class={classes('button', kind)} href={lead.href}>
          {lead.label}
        </a>
      );
    case 'secret':
      return opener('Set the secret…', <SetSecretDialog owner={lead.of.owner} name={lead.of.name} />);
    case 'log':
      return opener('Show the log', <LogDialog of={lead.of} previous={lead.previous} />);
    case 'versions':
      return opener('Show the versions', <VersionsDialog of={lead.of} />);
    case 'events':
      return opener('Show the events', <EventsDialog of={lead.of} />);
    case 'doctor':
      return opener('Check the cell', <DoctorDialog />);
  }
}

interface FixesProps {
  /** The best first. */
  fixes: Fix[];
  max?: number;
  /** If no fix that is shown has a button, the first of these that leads somewhere gets one. */
  fallbacks: (Lead | null)[];
  /** Gets a button in any case. */
  extra?: Lead | null;
}

/** The first button is the main one. */
export function Fixes({ fixes, max, fallbacks, extra }: FixesProps) {
  useAddress();
  // A link to the present view would do nothing.
  const useful = (lead?: Lead | null) =>
    lead?.to === 'view' && pathOf(lead.href) === pathOf(location.hash) ? null : lead;
  const all = fixes.map((fix) => ({ ...fix, lead: useful(leadOf(fix)) }));
  const shown = all.slice(0, max);
  const first = shown.find((fix) => fix.lead);
  const spare = first ? null : [...all.map((fix) => fix.lead), ...fallbacks].find(useful);
  const isOffered = [spare, ...shown.map((fix) => fix.lead)].some((lead) => lead?.to === extra?.to);
  const further = isOffered ? null : extra;
  return (
    <div class="remedies">
      {shown.map((fix) => (
        <div key={fix.command + fix.text} class="remedy">
          {fix.lead && <LeadButton lead={fix.lead} isMain={fix === first} fix={fix} />}
          {spare && fix === shown[0] && <LeadButton lead={spare} isMain />}
          <small>{withCode(fix.text)}</small>
          {fix.command && <Command text={fix.command} />}
        </div>
      ))}
      {(further || (spare && shown.length === 0)) && (
        <div class="remedy">
          {spare && shown.length === 0 && <LeadButton lead={spare} isMain />}
          {further && <LeadButton lead={further} isMain={false} />}
        </div>
      )}
    </div>
  );
}
