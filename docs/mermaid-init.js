// This replaces the script from mdbook-mermaid 0.17, which fails on the theme menu of mdBook 0.5.
mermaid.initialize({ startOnLoad: true });
