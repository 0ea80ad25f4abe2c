// A JSON and text editor on CodeMirror. Tab is not bound, so that it moves the focus.

import { closeBrackets, closeBracketsKeymap } from "@codemirror/autocomplete";
import {
  defaultKeymap,
  history,
  historyKeymap,
  insertNewline,
  isolateHistory,
} from "@codemirror/commands";
import { json } from "@codemirror/lang-json";
import {
  bracketMatching,
  ensureSyntaxTree,
  foldEffect,
  foldGutter,
  foldInside,
  foldKeymap,
  indentOnInput,
  syntaxTree,
  unfoldAll,
} from "@codemirror/language";
import { setDiagnostics } from "@codemirror/lint";
import { openSearchPanel, search, searchKeymap } from "@codemirror/search";
import { Compartment, EditorState } from "@codemirror/state";
import {
  drawSelection,
  EditorView,
  highlightSpecialChars,
  keymap,
  lineNumbers,
  placeholder,
} from "@codemirror/view";

import type { JsonError } from "../../json.js";
import { theme } from "./theme.js";

/** The bidirectional controls that CodeMirror does not reveal by default. */
const BIDI_CONTROLS = /[\u202a-\u202c\u2068]/;
const PARSE_MS = 500;
/** Adding folds takes quadratic time, so a value with more children is folded as one block. */
const FOLDS_MAX = 1_000;

interface Options {
  readonly text: string;
  onChange(): void;
}

export class Editor {
  readonly #view: EditorView;
  readonly #access = new Compartment();
  readonly #syntax = new Compartment();

  constructor(host: HTMLElement, { text, onChange }: Options) {
    // In a shadow root, CodeMirror uses adoptedStyleSheets. Elsewhere it would add a style element,
    // which the content security policy forbids.
    const root = host.shadowRoot ?? host.attachShadow({ mode: "open" });
    this.#view = new EditorView({
      root,
      parent: root,
      doc: text,
      extensions: [
        this.#syntax.of([]),
        theme,
        lineNumbers(),
        foldGutter({ openText: "▾", closedText: "▸" }),
        highlightSpecialChars({ addSpecialChars: BIDI_CONTROLS }),
        drawSelection(),
        history(),
        search({ top: true, literal: true }),
        keymap.of([...defaultKeymap, ...searchKeymap, ...historyKeymap, ...foldKeymap]),
        this.#access.of([]),
        EditorState.allowMultipleSelections.of(true),
        EditorView.lineWrapping,
        EditorView.contentAttributes.of({ tabindex: "0" }),
        EditorView.updateListener.of(({ docChanged }) => docChanged && onChange()),
      ],
    });
  }

  /** The text, with "\n" for all line endings. */
  get text(): string {
    return this.#view.state.doc.toString();
  }

  /** Replaces the text in one undo step. The cursor and folds outside the changed range survive. */
  replace(text: string): void {
    const [before, after] = [this.text, text.replace(/\r\n?/g, "\n")];
    const shorter = Math.min(before.length, after.length);
    let [head, tail] = [0, 0];
    while (head < shorter && before[head] === after[head]) {
      head++;
    }
    while (tail < shorter - head && before.at(-1 - tail) === after.at(-1 - tail)) {
      tail++;
    }
    this.#view.dispatch({
      changes: {
        from: head,
        to: before.length - tail,
        insert: after.slice(head, after.length - tail),
      },
      annotations: isolateHistory.of("full"),
    });
  }

  /** In plain text, the editor inserts only what is typed. */
  setSyntax(plain: boolean, label: string): void {
    const syntax = plain
      ? keymap.of([{ key: "Enter", run: (view) => view.state.readOnly || insertNewline(view) }])
      : [
          json(),
          indentOnInput(),
          bracketMatching(),
          closeBrackets(),
          keymap.of(closeBracketsKeymap),
        ];
    this.#view.dispatch({
      effects: this.#syntax.reconfigure([
        syntax,
        placeholder(plain ? "The value is empty" : "Type or paste JSON"),
        EditorView.contentAttributes.of({ "aria-label": label }),
      ]),
    });
  }

  setReadOnly(readOnly: boolean): void {
    const locked = [
      EditorState.readOnly.of(true),
      EditorView.contentAttributes.of({ inputmode: "none" }),
    ];
    this.#view.dispatch({ effects: this.#access.reconfigure(readOnly ? locked : []) });
  }

  /** Underlines an error in the current text, or removes the underline. */
  mark(error: JsonError | undefined): void {
    this.#view.dispatch(
      setDiagnostics(this.#view.state, error ? [{ ...error, severity: "error" }] : []),
    );
  }

  /** Takes the focus, and optionally moves the cursor. */
  focus(offset?: number): void {
    if (offset !== undefined) {
      const anchor = Math.min(offset, this.#view.state.doc.length);
      this.#view.dispatch({ selection: { anchor }, scrollIntoView: true });
    }
    this.#view.focus();
  }

  search(): void {
    openSearchPanel(this.#view);
  }

  /** Folds the arrays and objects directly below the root, which leaves an outline. */
  fold(): void {
    const { state } = this.#view;
    const root = (ensureSyntaxTree(state, state.doc.length, PARSE_MS) ?? syntaxTree(state)).topNode
      .firstChild;
    const ranges = [];
    for (let child = root?.firstChild; child; child = child.nextSibling) {
      const range = foldInside((child.name === "Property" && child.lastChild) || child);
      if (range) {
        ranges.push(range);
      }
    }
    const all = root && (ranges.length === 0 || ranges.length > FOLDS_MAX) && foldInside(root);
    this.#view.dispatch({ effects: (all ? [all] : ranges).map((range) => foldEffect.of(range)) });
  }

  unfold(): void {
    unfoldAll(this.#view);
  }

  destroy(): void {
    this.#view.destroy();
  }
}
