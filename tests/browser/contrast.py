"""Measures the contrast of texts in the pixels of a page, so that opacity, shapes and SVG images all count.

It compares a picture with one that lacks the text. The page needs a scale of 2, or thin letters would fill no pixel.
"""

from __future__ import annotations

import io

import numpy as np
from PIL import Image
from playwright.sync_api import Locator

from tests.browser.lab import ROOT

__all__ = ["SCALE", "contrasts"]

SCALE = 2

_TEXTS = """(root) => {
  const origin = root.getBoundingClientRect();
  const found = [];
  const note = (text, { x, y, width, height }) => found.push([text, x - origin.x, y - origin.y, width, height]);
  const walker = document.createTreeWalker(root, NodeFilter.SHOW_TEXT);
  for (let node; (node = walker.nextNode()); ) {
    const parent = node.parentElement;
    if (!/\\w/.test(node.data) || !parent.checkVisibility({ visibilityProperty: true })) continue;
    if (parent.closest(":disabled, [aria-disabled=true]")) continue;
    const range = new Range();
    range.selectNode(node);
    note(node.data, range.getBoundingClientRect());
  }
  for (const frame of root.querySelectorAll("iframe")) note("(frame)", frame.getBoundingClientRect());
  for (const image of root.querySelectorAll("img[src^='data:image/svg']")) {
    if (!image.checkVisibility()) continue;
    // A copy in the place of the image tells where its texts are.
    const { x, y, width } = image.getBoundingClientRect();
    const copy = document.body.appendChild(document.createElement("div"));
    copy.style = `position:fixed;left:${x}px;top:${y}px;transform-origin:0 0;scale:${width / image.naturalWidth}`;
    copy.attachShadow({ mode: "open" }).innerHTML = atob(image.src.split(",")[1]);
    for (const text of copy.shadowRoot.querySelectorAll("text")) {
      if (/\\w/.test(text.textContent)) note(`(image) ${text.textContent}`, text.getBoundingClientRect());
    }
    copy.remove();
  }
  return found;
}"""
_SWAP_IMAGES = """async (root) => {
  for (const image of root.querySelectorAll("img[src^='data:image/svg']")) {
    const [head, data] = image.src.split(",");
    const blank = atob(data).replace("</svg>", "<style>text{fill:none!important}</style></svg>");
    [image.src, image.original] = image.original ? [image.original, null] : [`${head},${btoa(blank)}`, image.src];
    await image.decode();
  }
}"""
_WITHOUT_TEXT = "*{-webkit-text-fill-color:transparent!important}text,tspan{fill:none!important}iframe{opacity:0}"


def contrasts(element: Locator, name: str) -> list[tuple[str, float]]:
    """Return each visible text with its contrast as WCAG defines it. Saves build/screenshots/NAME.png."""
    picture = element.screenshot(path=ROOT / "build" / "screenshots" / f"{name}.png", animations="disabled")
    texts = element.evaluate(_TEXTS)
    element.evaluate(_SWAP_IMAGES)
    blank = element.screenshot(style=_WITHOUT_TEXT, animations="disabled")
    element.evaluate(_SWAP_IMAGES)
    front, back = (Image.open(io.BytesIO(each)).convert("RGB") for each in (picture, blank))
    found = []
    for text, *box in texts:
        left, top, width, height = (round(SCALE * number) for number in box)
        if width and height and left >= 0 and top >= 0 and left + width <= front.width and top + height <= front.height:
            area = left, top, left + width, top + height
            ratios = (_luminance(front.crop(area)) + 0.05) / (_luminance(back.crop(area)) + 0.05)
            found.append((text, round(float(max(ratios.max(), 1 / ratios.min())), 2)))
    return found


def _luminance(picture: Image.Image) -> np.ndarray:
    parts = np.asarray(picture) / 255
    return np.where(parts <= 0.04045, parts / 12.92, ((parts + 0.055) / 1.055) ** 2.4) @ [0.2126, 0.7152, 0.0722]
