package control

import (
	"slices"
	"testing"
)

func TestDetailsDoNotRepeatReasonOfHeadline(t *testing.T) {
	const brief = "its score is low"
	for reason, want := range map[string][]Detail{
		brief:                                  nil,
		brief + " (8 failed logins (1 name))":  {{"evidence", "8 failed logins (1 name)"}},
		brief + " (1 error). It has decayed":   {{"evidence", "1 error"}, {"note", "It has decayed"}},
		brief + ": its users log in":           {{"because", "its users log in"}},
		brief + "; however, it was rejected":   {{"note", "however, it was rejected"}},
		"the mail server has rejected it once": {{"because", "the mail server has rejected it once"}},
	} {
		var statement Statement
		statement.Shorten(brief, ReasonDetails(brief, reason)...)
		if got := statement.Explanation().Details; !slices.Equal(got, want) {
			t.Errorf("%q: got the details %q, want %q", reason, got, want)
		}
	}
}
