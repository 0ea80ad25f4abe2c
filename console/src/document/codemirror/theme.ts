// The editor's styles. The shadow root inherits the design tokens, so one theme serves both modes.

import { HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { EditorView } from "@codemirror/view";
import { tags } from "@lezer/highlight";

const BORDER = "1px solid var(--border)";
const MUTED = { color: "var(--muted)" };
const SELECTED = { background: "color-mix(in srgb, var(--info) 22%, transparent)" };

const syntax = HighlightStyle.define([
  { tag: tags.propertyName, color: "var(--syntax-name)" },
  { tag: tags.string, color: "var(--syntax-string)" },
  { tag: tags.number, color: "var(--syntax-number)" },
  { tag: [tags.bool, tags.null], color: "var(--syntax-word)" },
]);

const chrome = EditorView.theme({
  "&": { maxHeight: "var(--code-max-height)", fontSize: "var(--text-sm)" },
  "&.cm-focused": { outline: "1px solid var(--accent)" },
  ".cm-scroller": { overflow: "auto", fontFamily: "var(--mono)", lineHeight: "1.6" },
  ".cm-content, .cm-gutter": { minHeight: "var(--code-min-height)" },
  ".cm-content": { padding: "var(--space-2) 0" },
  ".cm-cursor": { borderLeftColor: "var(--text)" },
  ".cm-selectionBackground": SELECTED,
  "&.cm-focused > .cm-scroller > .cm-selectionLayer .cm-selectionBackground": SELECTED,
  ".cm-gutters": { ...MUTED, background: "var(--surface-2)", border: "none" },
  ".cm-lineNumbers .cm-gutterElement": { minWidth: "2.25rem" },
  ".cm-foldGutter span": { padding: "0 var(--space-1)" },
  ".cm-foldPlaceholder": {
    ...MUTED,
    background: "var(--hover)",
    border: BORDER,
    padding: "0 var(--space-1)",
  },
  ".cm-placeholder": MUTED,
  ".cm-specialChar": { color: "var(--bad)" },
  "&.cm-focused .cm-matchingBracket": {
    background: "none",
    outline: "1px solid var(--border-strong)",
  },
  "&.cm-focused .cm-nonmatchingBracket": { background: "none" },
  ".cm-searchMatch": { background: "var(--warn-soft)", outline: "1px solid var(--warn)" },
  ".cm-searchMatch-selected": { outlineWidth: "2px" },
  // The default underline is a data: URL, which the content security policy forbids.
  ".cm-lintRange-error": {
    background: "var(--bad-soft)",
    textDecoration: "underline wavy var(--bad)",
    textDecorationSkipInk: "none",
  },
  ".cm-tooltip": { background: "var(--surface)", border: BORDER, boxShadow: "var(--shadow)" },
  ".cm-panels": {
    background: "var(--surface-2)",
    color: "var(--text)",
    borderColor: "var(--border)",
  },
  ".cm-panel.cm-search": { padding: "var(--space-1) var(--space-6) var(--space-1) var(--space-3)" },
  ".cm-panel.cm-search label": {
    display: "inline-flex",
    alignItems: "center",
    verticalAlign: "middle",
    fontSize: "var(--text-xs)",
    accentColor: "var(--accent)",
  },
  ".cm-panel.cm-search [name=close]": {
    ...MUTED,
    padding: "var(--space-2)",
    fontSize: "var(--text-lg)",
    cursor: "pointer",
  },
  ".cm-textfield, .cm-button, .cm-button:active": {
    padding: "2px var(--space-2)",
    border: "1px solid var(--border-strong)",
    borderRadius: "var(--radius)",
    background: "var(--surface)",
    color: "inherit",
    font: "inherit",
  },
  ".cm-button::first-letter": { textTransform: "uppercase" },
  ".cm-panel :focus-visible": { outline: "2px solid var(--accent)", outlineOffset: "-1px" },
});

export const theme = [chrome, syntaxHighlighting(syntax)];
