package abusereport

import (
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestEachAbuseHasWording(t *testing.T) {
	for abuse := maillog.NotReported + 1; abuse < maillog.NumAbuses; abuse++ {
		if offenceTypes[abuse].category == "" {
			t.Errorf("maillog.Abuse %d has no row in offenceTypes", abuse)
		}
	}
}
