// Headings, links, lists, and what stands in for a missing document.
import { type ComponentChildren, Fragment } from 'preact';
import type { Refusal } from '../api';
import { type JobName, link, useAddress } from '../lib/address';
import { sentence } from '../lib/format';
import { nameOf } from '../lib/names';

export interface Children {
  children?: ComponentChildren;
}

/** Joins the names of CSS classes, and leaves out the conditions that are false. */
export function classes(...names: (string | false | null | undefined)[]): string {
  return names.filter(Boolean).join(' ');
}

const ICONS = {
  copy: 'M4.5 4.5h8v8h-8zM9.5 4.5v-3h-8v8h3',
  search: 'M2 6a4 4 0 1 0 8 0 4 4 0 0 0-8 0m7 3 3.5 3.5',
  follow: 'M7 1.5v8M3.5 6.5 7 10l3.5-3.5M2.5 12.5h9',
  tick: 'm2.5 7.5 3 3 6-7',
};

export function Icon({ name }: { name: keyof typeof ICONS }) {
  return (
    <svg class="icon" viewBox="0 0 14 14" aria-hidden="true">
      <path d={ICONS[name]} />
    </svg>
  );
}

export function NodeLink({ name }: { name?: string | null }) {
  return name ? (
    <a class="mono" href={link.node(name)}>
      {name}
    </a>
  ) : (
    <>–</>
  );
}

/** A link to a task, or to a job if there is no index. */
export function NameLink({ of }: { of: JobName & { index?: number | null } }) {
  const href = of.index == null ? link.job(of) : link.task({ ...of, index: of.index });
  return (
    <a class="mono" href={href}>
      {nameOf(of)}
    </a>
  );
}

/** An address outside the page. Only HTTP and HTTPS become links. */
export function AddressLink({ address }: { address: string }) {
  if (!/^https?:\/\//.test(address)) return <code>{address}</code>;
  return (
    <a class="mono quiet" href={address} target="_blank" rel="noopener noreferrer">
      {address}
    </a>
  );
}

export function ImageName({ image }: { image: string }) {
  return <code title={image}>{image.replace(/@sha256:(.{12}).*/, ' $1')}</code>;
}

/** `beside` follows the heading. The headings of a view must differ. */
export function Section({
  heading,
  beside,
  children,
}: { heading: string; beside?: ComponentChildren } & Children) {
  return (
    <section aria-label={heading}>
      <div class="head">
        <h2>{heading}</h2>
        {beside}
      </div>
      {children}
    </section>
  );
}

interface TitleProps extends Children {
  heading: ComponentChildren;
  lead?: ComponentChildren;
}

/** The heading of a view. The children stand beside it. */
export function Title({ heading, lead, children }: TitleProps) {
  return (
    <header class="title">
      <div>
        <h1>{heading}</h1>
        {lead && <p class="lead">{lead}</p>}
      </div>
      {children}
    </header>
  );
}

/** A message in place of a view. */
export function Empty({ heading, lead, children }: TitleProps) {
  return (
    <div class="empty">
      <h1>{heading}</h1>
      {lead && <p class="lead">{lead}</p>}
      {children}
    </div>
  );
}

/** `narrow` gives the second column less room. */
export function Columns({
  aside,
  narrow,
  children,
}: { aside: ComponentChildren; narrow?: boolean } & Children) {
  return (
    <div class={classes('split', !narrow && 'wide')}>
      <div>{children}</div>
      <div>{aside}</div>
    </div>
  );
}

export const Note = ({ children }: Children) => <p class="soft note">{children}</p>;

export function Tags({ list }: { list: string[] }) {
  return (
    <>
      {list.map((text) => (
        <span key={text} class="tag">
          {text}
        </span>
      ))}
    </>
  );
}

/** Pairs of a name and a value. Those without a value are left out. */
export function Facts({ list }: { list: [string, ComponentChildren][] }) {
  const present = list.filter(([, value]) => value || value === 0);
  return (
    <dl class="facts">
      {present.map(([name, value]) => (
        <Fragment key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </Fragment>
      ))}
    </dl>
  );
}

interface ChipsProps {
  parameter: string;
  chosen: string | null | undefined;
  /** Pairs of a value and its label. The value null removes the parameter. */
  choices: [string | null, ComponentChildren][];
}

/** Links that set a parameter of the address. */
export function Chips({ parameter, chosen = null, choices }: ChipsProps) {
  useAddress();
  return (
    <span class="chips">
      {choices.map(([value, label]) => (
        <a key={value} href={link.with({ [parameter]: value })} aria-current={value === chosen || undefined}>
          {label}
        </a>
      ))}
    </span>
  );
}

interface Tab {
  href: string;
  title: ComponentChildren;
  isCurrent: boolean;
}

/** Links to the parts of a view. */
export function Tabs({ label, tabs }: { label: string; tabs: Tab[] }) {
  return (
    <nav class="tabs" aria-label={label}>
      {tabs.map(({ href, title, isCurrent }) => (
        <a key={href} href={href} aria-current={isCurrent ? 'page' : undefined}>
          {title}
        </a>
      ))}
    </nav>
  );
}

export function ErrorText({ error }: { error: Refusal }) {
  return (
    <>
      {sentence(error.message)} {sentence(error.hint)}
    </>
  );
}

/** The error of an action, if there is one. Screen readers announce it. */
export function ErrorNote({ error }: { error?: Refusal | null }) {
  return error ? (
    <p class="bad error" role="alert">
      <ErrorText error={error} />
    </p>
  ) : null;
}

/** The error, or empty rows while the document loads. */
export function Placeholder({ error, rows = 8 }: { error?: Refusal | null; rows?: number }) {
  if (error)
    return (
      <Note>
        <ErrorText error={error} />
      </Note>
    );
  return (
    <div class="skeleton" aria-busy="true">
      {Array.from({ length: rows }, () => (
        <i />
      ))}
    </div>
  );
}
