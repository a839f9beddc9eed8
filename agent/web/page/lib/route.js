// Addresses of the views. They are in the URL's fragment: `#/task/ann/web/0?range=1d`.

/** In a narrow window, these pages share the link "More". */
export const MORE_PAGES = [
  ['volumes', 'Volumes', 'v'],
  ['secrets', 'Secrets', 'k'],
  ['domains', 'Domains', 'o'],
  ['users', 'Users', 'r'],
];

/** The list that each view of a single item belongs to. */
export const PARENTS = { job: 'jobs', task: 'jobs', node: 'nodes', volume: 'volumes', deploy: 'jobs', edit: 'jobs' };

/** The pages of the top bar: the view, its title, and the key that follows `g`. */
export const PAGES = [
  ['cell', 'Cell', 'c'],
  ['jobs', 'Jobs', 'j'],
  ['nodes', 'Nodes', 'n'],
  ['events', 'Events', 'e'],
  ['usage', 'Usage', 'u'],
  ['sql', 'SQL', 's'],
  ['updates', 'Updates', 'p'],
  ...MORE_PAGES,
];

/** A path of escaped segments, with those of the parameters that have a value. */
export function url(segments, parameters = {}) {
  const query = String(new URLSearchParams(Object.entries(parameters).filter(([, value]) => value != null)));
  return `/${segments.map(encodeURIComponent).join('/')}${query && `?${query}`}`;
}

function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** The present address. */
export function route() {
  const [path, query] = location.hash.slice(1).split('?');
  const [view = 'cell', ...args] = path.split('/').map(decode).filter(segment => !/^\.*$/.test(segment));
  return { view, args, query: Object.fromEntries(new URLSearchParams(query)) };
}

export const link = {
  page: (view, parameters) => `#${url([view], parameters)}`,
  job: ({ owner, job, name }) => `#${url(['job', owner, job ?? name])}`,
  task: ({ owner, job, index }) => `#${url(['task', owner, job, index])}`,
  volume: ({ owner, job, index }) => `#${url(['volume', owner, job, index])}`,
  node: name => `#${url(['node', name])}`,
  /** The present address with other parameters. */
  with(parameters) {
    const { view, args, query } = route();
    return `#${url([view, ...args], { ...query, ...parameters })}`;
  },
  /** One level up: from a task to its job, from there to the list. */
  up() {
    const { view, args: [owner, job] } = route();
    return view === 'task' ? link.job({ owner, job }) : link.page(PARENTS[view] ?? 'cell');
  },
};
