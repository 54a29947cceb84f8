// Builds and updates the document. Strings from servers are untrusted, and become text nodes only.

export const byId = id => document.getElementById(id);

// Creates an element from a selector such as "span.tag.muted". A plain object among the children sets attributes, and
// `style` in it sets CSS properties. Arrays are flattened, and null, undefined and false are skipped.
export function el(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag);
  if (classes.length) element.className = classes.join(" ");
  for (const child of present(children)) {
    if (child.constructor === Object) {
      const { style = {}, ...attributes } = child;
      for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
      for (const [name, value] of Object.entries(style)) element.style.setProperty(name, value);
    } else {
      element.append(child);
    }
  }
  return element;
}

// Makes the content of `parent` equal to `children`. Existing nodes are reused, so that the focus, the scroll position
// and selected text survive an update.
export function patch(parent, ...children) {
  const wanted = present(children).map(child => (child instanceof Node ? child : new Text(child)));
  wanted.forEach((node, index) => {
    const old = parent.childNodes[index];
    if (!old) {
      parent.append(node);
    } else if (old instanceof Element && old.cloneNode().isEqualNode(node.cloneNode())) {
      patch(old, ...node.childNodes);
    } else if (!old.isEqualNode(node)) {
      old.replaceWith(node);
    }
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

function present(children) {
  return children.flat(Infinity).filter(child => child !== null && child !== undefined && child !== false);
}

// Creates a horizontal bar that is filled to `share`, which is between 0 and 1.
export function meter(share) {
  return el("span.meter", el("span", { style: { width: `${Math.min(100, share * 100).toFixed(1)}%` } }));
}
