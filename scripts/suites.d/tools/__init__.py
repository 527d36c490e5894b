"""Other people's programs, as their users start them. Each check that passes is appended to the file $PASSED."""
