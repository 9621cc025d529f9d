// The menu behind the user's name: account, sign-out, keyboard shortcuts. The user can turn the
// shortcuts off, because speech input and accidental key presses trigger single keys.

import { signal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { Account } from "./account.tsx";
import { attempt } from "./notices.ts";
import { signOut, user } from "./session.tsx";

export const isMenuOpen = signal(false);
const isOn = signal(localStorage.getItem("shortcuts") !== "off");

const KEYS = [
  ["u", "Upload videos"],
  ["/", "Search finished videos"],
  ["↓ ↑", "Next and previous video"],
  ["?", "This menu"],
] as const;

function move(step: 1 | -1): void {
  const cards = [...document.querySelectorAll<HTMLElement>("article")];
  const at = cards.findIndex((card) => card.contains(document.activeElement));
  const next = cards[at < 0 ? (step > 0 ? 0 : cards.length - 1) : at + step];
  next?.focus();
  next?.scrollIntoView({ block: "nearest" });
}

export function Menu({ upload }: { upload: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => {
    if (isMenuOpen.value) dialog.current?.showModal();
  }, [isMenuOpen.value]);
  useEffect(() => {
    const pressed = (event: KeyboardEvent) => {
      const isTyping =
        event.target instanceof Element &&
        event.target.closest("input, select, textarea, video, dialog");
      if (!isOn.value || isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
      const actions: Record<string, () => void> = {
        u: upload,
        "/": () => document.querySelector<HTMLInputElement>("input[type=search]")?.focus(),
        ArrowDown: () => move(1),
        ArrowUp: () => move(-1),
        "?": () => (isMenuOpen.value = true),
      };
      const action = actions[event.key];
      if (!action) return;
      event.preventDefault();
      action();
    };
    addEventListener("keydown", pressed);
    return () => removeEventListener("keydown", pressed);
  }, []);
  return (
    <dialog ref={dialog} aria-label="Menu" onClose={() => (isMenuOpen.value = false)}>
      <div class="signed-in">
        <p>
          Signed in as <b>{user.value}</b>
        </p>
        <button type="button" onClick={() => attempt(signOut)}>
          Sign out everywhere
        </button>
      </div>
      {isMenuOpen.value && <Account />}
      <section class="keys">
        <h2>Keyboard</h2>
        <dl>
          {KEYS.map(([key, what]) => (
            <div key={key}>
              <dt>
                <kbd>{key}</kbd>
              </dt>
              <dd>{what}</dd>
            </div>
          ))}
        </dl>
        <label>
          <input
            type="checkbox"
            checked={isOn.value}
            onChange={(event) => {
              isOn.value = event.currentTarget.checked;
              localStorage.setItem("shortcuts", isOn.value ? "on" : "off");
            }}
          />
          Use these shortcuts
        </label>
      </section>
      <form method="dialog">
        <button class="first">Close</button>
      </form>
    </dialog>
  );
}
