package diagnose

import (
	"context"
	"testing"

	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task/tasktest"
)

type panickingResolver struct{ fault tasktest.Fault }

func (r *panickingResolver) Lookup(context.Context, string, uint16) (resolve.Answer, error) {
	r.fault.Check()
	return resolve.Answer{NXDomain: true}, nil
}

func TestPanicInLookupReachesCaller(t *testing.T) {
	r := new(panickingResolver)
	r.fault.Arm()
	tasktest.Start(t, func(ctx context.Context) { FindSenders(ctx, r, "example.org") }).WantPanic()
}
