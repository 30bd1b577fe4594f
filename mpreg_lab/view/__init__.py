"""Convert runs and clusters to text, HTML, SVG, figures and plain data.

From the lowest level: `formats`, `summaries`, `drawing`, `reports`, and the views of a cluster in this folder. Views
read records and statuses, and know no client.
"""
