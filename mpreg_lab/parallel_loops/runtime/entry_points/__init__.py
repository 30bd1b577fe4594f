"""What the code of a rewritten cell calls: for its loops, for the user's functions, and for pandas and scikit-learn."""
