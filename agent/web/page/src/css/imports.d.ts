// esbuild bundles the imported style sheets, and reports those that are missing.
declare module '*.css' {}
