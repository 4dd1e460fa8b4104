package wiring

import (
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
)

// initServer constructs the handlers of the control API.
func (x *Ops) initServer() {
	c := x.core
	o := &x.core.opts
	cfg := o.Config
	watchers := api.NewWatchers()
	networks := api.NewNetworks(api.NetworkOptions{
		Block:    cfg.Block,
		Table:    c.Table,
		Shield:   o.Shield,
		Resolver: o.Resolver,
		Known:    c.History.Senders,
		Feeds:    x.Feeds,
		GeoIP:    x.GeoIP,
	})
	editor := api.NewEditor(api.EditorOptions{
		Block:      cfg.Block,
		State:      c.State,
		Table:      c.Table,
		Resolver:   o.Resolver,
		Submit:     c.Driver.Submit,
		PTRLookups: c.PTRLookups,
		Rules:      c.AllowlistRules,
		Registry:   c.AllowlistRegistry,
		Names:      c.DNSAllowlist,
		Preaccept:  c.Preaccept,
		Alerts:     x.Alerts,
		Feeds:      x.Feeds,
	})
	status := api.NewStatusHandler(api.StatusOptions{
		Block:        cfg.Block,
		Limits:       cfg.Limits,
		SharesBlocks: cfg.Cluster.SharesBlocks(),
		DryRun:       cfg.DryRun,
		Node:         o.Node,
		Started:      c.StartTime,
		Settings:     cfg.Settings(),
		Warnings:     o.Warnings,
		Panics:       o.Panics,
		Table:        c.Table,
		Shield:       o.Shield,
		Attachment:   c.Attachment,
		History:      c.History,
		Evidence:     c.Evidence,
		Registry:     c.AllowlistRegistry,
		Watchers:     watchers,
		Sections: append(c.statusSections(),
			x.Feeds.Status, x.Responder.Status, x.Accounts.Status, x.ComplaintInbox.Status, x.Reputation.Status,
			x.AbuseReporter.Status, networks.ReportStatus, x.DNSBLPublisher.Status, x.Metrics.Status, x.Alerts.Report,
		),
	})
	explainer := api.NewExplainer(api.ExplainerOptions{
		Block:      cfg.Block,
		Clustered:  cfg.Cluster != nil,
		DryRun:     cfg.DryRun,
		Node:       o.Node,
		State:      c.State,
		Table:      c.Table,
		Shield:     o.Shield,
		Attachment: c.Attachment,
		Ports:      c.Ports,
		History:    c.History,
		Evidence:   c.Evidence,
		Inputs:     c.Inputs,
		Cluster:    c.Cluster,
		Resolver:   o.Resolver,
		Lists:      c.DNSLists,
		MTARejects: c.MTARejects,
		Names:      c.DNSAllowlist,
		MXs:        c.OwnMXs,
		Preaccept:  c.Preaccept,
		Engine:     c.Engine,
		Probation:  c.Probation,
		Floods:     c.FloodControl,
		Reporter:   x.AbuseReporter,
		Page:       x.BlockedSenderPage,
		Networks:   networks,
		Accounts:   x.Accounts,
		Logins:     c.Logins,
		HashLogin:  c.hashLogin,
	})
	x.Server = &api.Server{
		Watchers:      watchers,
		Networks:      networks,
		Editor:        editor,
		ClusterAgent:  c.Cluster,
		ConfirmAgent:  c.Cluster,
		FeedAgent:     x.Feeds,
		StatusHandler: status,
		ListHandler: api.NewListHandler(api.ListOptions{
			Block:    cfg.Block,
			Table:    c.Table,
			History:  c.History,
			Shield:   o.Shield,
			Evidence: c.Evidence,
			Registry: c.AllowlistRegistry,
		}),
		Explainer: explainer,
		Switch: api.NewSwitch(api.SwitchOptions{
			Clustered:  cfg.Cluster != nil,
			Log:        o.Log,
			Warnings:   o.Warnings,
			State:      c.State,
			Table:      c.Table,
			Shield:     o.Shield,
			Attachment: c.Attachment,
		}),
		TopHandler: api.NewTopHandler(api.TopOptions{Warnings: o.Warnings, Table: c.Table, Shield: o.Shield}),
		DropHistory: api.NewDropHistory(api.HistoryOptions{
			Log:    o.Log,
			State:  c.State,
			Table:  c.Table,
			Shield: o.Shield,
			Driver: c.Driver,
		}),
		AccountHandler: api.NewAccountHandler(api.AccountOptions{
			Retention:     cfg.Privacy.Retention,
			HasUnlockHook: cfg.Hooks.Unlock != "",
			State:         c.State,
			Table:         c.Table,
			Pipeline:      c.Pipeline,
			Alerts:        x.Alerts,
			Monitor:       x.Accounts,
			Blocks:        explainer,
		}),
		ReportHandler: api.NewReportHandler(api.ReportOptions{
			MXs:        c.OwnMXs,
			Alerts:     x.Alerts,
			Status:     status,
			Reporter:   x.AbuseReporter,
			Reputation: x.Reputation,
			Inbox:      x.ComplaintInbox,
		}),
		PublicHandler: api.NewPublicHandler(api.PublicOptions{
			Block:      cfg.Block,
			DryRun:     cfg.DryRun,
			Log:        o.Log,
			State:      c.State,
			Table:      c.Table,
			Shield:     o.Shield,
			Attachment: c.Attachment,
			History:    c.History,
			Evidence:   c.Evidence,
			Submit:     c.Driver.Submit,
			Resolver:   o.Resolver,
			Lists:      c.DNSLists,
			MTARejects: c.MTARejects,
			MXs:        c.OwnMXs,
			Page:       x.BlockedSenderPage,
			Editor:     editor,
			Cluster:    c.Cluster,
		}, publicSettings(cfg)),
	}
}

// publicSettings returns what the self-service page says about the config.
func publicSettings(cfg *config.Config) api.PublicSettings {
	policy := control.Policy{
		Page:    cfg.BlockedPage,
		Contact: cfg.TellBlocked.Contact,
		Spam:    cfg.Report.From,
		Reports: cfg.Report.From != "" || cfg.AbuseIPDB.Report,
		First:   int(cfg.Block.Duration.Hours()),
		Longest: int(cfg.Block.MaxDuration.Hours()),
		Longer:  len(cfg.Feeds) > 0 || cfg.DNS.BeforeAccept,
	}
	return api.PublicSettings{Policy: policy, Feeds: cfg.Feeds, Lists: cfg.DNS.Lists}
}
