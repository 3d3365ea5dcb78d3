"""The text behind which an ingest computes its documents.

A model treats the first text of a prompt differently from later ones. A document that was computed
directly behind the system prompt therefore draws too much attention at any other place. Behind
these unrelated paragraphs it becomes one document among several. The names of stored documents
cover this text, so a change makes the next ingest compute all documents again.
"""

LEAD = (
    "The committee met on a Tuesday and agreed to publish its report in the following month. "
    "Several members asked for more time, because the figures for the last quarter were missing."
    "\n\nBread is made from flour, water, salt and yeast. The dough rests for some hours before it "
    "is baked in a hot oven."
)
