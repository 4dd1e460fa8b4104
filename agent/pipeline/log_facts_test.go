package pipeline_test

import (
	"fmt"
	"testing"
	"time"
)

func TestLoginNameFromBeforeRestartPreventsWarning(t *testing.T) {
	const failure = "exim[7]: %s authenticator failed for (h) [198.18.%d.9]: 535 Incorrect authentication data"
	simulate(t, func(_ *testing.T, s *simulation) {
		logSettled := func(messages ...string) {
			s.process(logText(0, messages...))
			advance(10 * time.Minute) // the parser holds failed logins back until a later line
			s.process(logText(0, "exim[7]: Start queue run: pid=7"))
		}
		hangUp := func(authenticator string) {
			for i := range 12 {
				logSettled(fmt.Sprintf(failure, authenticator, i))
			}
		}

		logSettled(fmt.Sprintf(failure, "login", 99) + " (set_id=anna)")
		s.restart()
		hangUp("login")
		s.wantWarnings()

		hangUp("plain")
		s.wantWarnings("failed logins are logged without a user name")
	})
}
