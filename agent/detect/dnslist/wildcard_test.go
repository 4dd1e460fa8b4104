package dnslist

import (
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// listsAllButTestEntries answers correctly only about addresses in 127/8.
func listsAllButTestEntries(name string, qtype uint16) ([]string, *resolve.Error) {
	if strings.HasSuffix(name, ".127."+testZone) {
		return compliantList(testZone, nil)(name, qtype)
	}
	return []string{"127.0.0.3"}, nil
}

func TestOnlyListOfEveryAddressIsWildcard(t *testing.T) {
	for name, tt := range map[string]struct {
		answer answerFunc
		want   bool
	}{
		"every address":              {answerAlways("127.0.0.2"), true},
		"all but the test entries":   {listsAllButTestEntries, true},
		"all clients, which is true": {overbroadList(testZone), false},
		"timeout":                    {failAlways(resolve.Timeout), false},
		"no address":                 {answerAlways(), false},
		"parked domain":              {answerAlways("192.0.2.80"), false},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeDNS{answer: compliantList(testZone, nil)}
			withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
				f.setAnswer(tt.answer)
				e.queryClients(2 * breakerMinSamples)
				advance(healthCheckInterval + 30*time.Second)
				e.checkIPv4State(t, testZone, Suspended, "")

				found := e.Wildcards()
				got := len(found) == 1 && found[0].Affects(dnsbl.ListNumber(testZone), clientAddr(1))
				if got != tt.want {
					t.Errorf("Wildcards() = %v, want the list in it: %t", found, tt.want)
				}
				if isSignaled := len(e.WildcardFound()) > 0; isSignaled != tt.want {
					t.Errorf("WildcardFound has a value: %t, want %t", isSignaled, tt.want)
				}
			})
		})
	}
}

func TestWildcardIsReportedUntilRecoveryOrForLimitedTime(t *testing.T) {
	f := &fakeDNS{answer: answerAlways("127.0.0.2")}
	withEngine(t, Options{}, f, []string{testSite}, func(t *testing.T, e *testEngine) {
		wantCount := func(when string, want int) {
			t.Helper()
			if got := e.Wildcards(); len(got) != want {
				t.Errorf("%s, Wildcards() = %v, want %d lists", when, got, want)
			}
		}
		wantCount("at the start", 1)

		f.setAnswer(compliantList(testZone, nil))
		advance(2 * minBackoff)
		wantCount("after the recovery", 0)

		f.setAnswer(answerAlways("127.0.0.2"))
		advance(healthCheckInterval + time.Minute)
		wantCount("in a second fault", 1)

		advance(time.Hour)
		wantCount("after an hour of the same fault", 0)
	})
}
