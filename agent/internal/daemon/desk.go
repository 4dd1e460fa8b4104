package daemon

import (
	"context"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/fdstore"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/agent/internal/ops/export"
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
)

// desk is the wing that helps the people around the shield: it answers them, tells them, and takes their complaints.
type desk struct {
	*dispatch.Office
	shield    *shield
	operator  *api.Server
	own       *reputation.Monitor
	publisher *export.Publisher
	scrapes   *export.Scrapes
	orders    *api.OfflineOrders
}

func newDesk(s *shield, o *dispatch.Office, sockets *fdstore.Sockets) (d *desk, err error) {
	d = &desk{Office: o, shield: s}
	o.Teller = o.NewTeller(s.floods.On)
	o.OpenMessenger(func() (control.Status, map[string]string) { return d.operator.Collect() }, func() []reputation.Own { return d.own.Listed() })
	o.Page = dispatch.NewBlockedPage(o)
	if o.Reporter, err = o.NewReporter(); err != nil {
		return nil, err
	}
	now := func() time.Time { return s.Steady(time.Now()) }
	if d.own, err = reputation.NewMonitor(s.Config, s.Lists.Engine, s.Resolver, s.MXs, s.Keeper, now, o.Messenger.CallOwnHook, s.Log); err != nil {
		return nil, err
	}
	o.OwnMail = d.own.MailCounter()
	open := func() bool { return s.Config.DryRun || s.Power.Off() != nil }
	d.publisher = export.NewPublisher(s.Config.DNS.Publish, s.Node, s.Table, s.Known, open, sockets, s.Log, s.Alarms)
	d.operator = api.New(o, s.first, d.own)
	d.operator.Floods, d.operator.Mxs = s.floods, s.MXs
	d.scrapes = export.NewScrapes(s.Config.Metrics, sockets, d.operator.Figures, s.Log, s.Alarms)
	return d, nil
}

// restore takes in what an earlier agent stored, and the orders that people gave while there was none.
func (d *desk) restore() {
	d.Feeds.Load(time.Now())
	d.operator.Reports = append(d.shield.reports(),
		d.Feeds.Status,
		d.Teller.Status,
		d.AccountStatus,
		d.HabitStatus,
		d.operator.Complaints.Status,
		d.own.Status,
		d.Reporter.Status,
		d.operator.Networks.Status,
		d.publisher.Status,
		d.scrapes.Status,
		d.Messenger.Report,
	)
	d.orders = api.NewOfflineOrders(d.operator)
	d.orders.CarryOut()
}

// run starts the parts.
func (d *desk) run(t *tasks) {
	t.start(d.scrapes.Run)
	t.start(func(ctx context.Context) error { return d.operator.Serve(ctx, d.shield.listener, nil) })
	if d.Shield != nil {
		t.run(d.operator.Samples.Run, d.operator.Drops.Run)
	}
	t.run(
		func(ctx context.Context) { <-d.shield.learned; d.Feeds.Run(ctx) }, // a list is tried on the senders that the old logs have shown
		d.orders.Run,
		d.Teller.Run,
		d.own.Run,
		d.Reporter.Run,
		d.operator.Complaints.Run,
		d.operator.Counts.Run,
		d.operator.Networks.Run,
		d.operator.ServeHelpdesk,
		d.operator.ServeSenders,
		d.operator.ServeComplaints,
		d.operator.ServeWatchers,
		d.publisher.Run,
		d.Messenger.Run,
	)
}

// hurry has the parts save what they would have saved later.
func (d *desk) hurry() {
	d.Accounts.Hurry()
	d.Habits.Hurry()
}
