package wiring

import (
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
)

// initServer constructs the handlers of the control API.
func (x *Ops) initServer() {
	core := x.core
	cfg := core.Config

	// These handlers come first, because others use them.
	watchers := api.NewWatchers()
	networks := api.NewNetworks(api.NetworkOptions{
		Block:    cfg.Block,
		Table:    core.Table,
		Shield:   core.Shield,
		Resolver: core.Resolver,
		Known:    core.History.Senders,
		Feeds:    x.Feeds,
		GeoIP:    x.GeoIP,
	})

	editor := api.NewEditor(api.EditorOptions{
		Block:      cfg.Block,
		State:      core.State,
		Table:      core.Table,
		Resolver:   core.Resolver,
		Submit:     core.Driver.Submit,
		PTRLookups: core.PTRLookups,
		Rules:      core.AllowlistRules,
		Registry:   core.AllowlistRegistry,
		Names:      core.DNSAllowlist,
		Preaccept:  core.Preaccept,
		Alerts:     x.Alerts,
		Feeds:      x.Feeds,
	})

	status := api.NewStatusHandler(api.StatusOptions{
		Block:        cfg.Block,
		Limits:       cfg.Limits,
		SharesBlocks: cfg.Cluster.SharesBlocks(),
		DryRun:       cfg.DryRun,
		Node:         core.Node,
		Started:      core.StartTime,
		Settings:     cfg.Settings(),
		Warnings:     core.Warnings,
		Panics:       core.Panics,
		Table:        core.Table,
		Shield:       core.Shield,
		Attachment:   core.Attachment,
		History:      core.History,
		Evidence:     core.Evidence,
		Registry:     core.AllowlistRegistry,
		Watchers:     watchers,
		Sections: append(core.statusSections(),
			x.Feeds.Status, x.Responder.Status, x.Accounts.Status, x.ComplaintInbox.Status, x.Reputation.Status,
			x.AbuseReporter.Status, networks.ReportStatus, x.DNSBLPublisher.Status, x.Metrics.Status, x.Alerts.Report,
		),
	})

	explainer := api.NewExplainer(api.ExplainerOptions{
		Block:      cfg.Block,
		Clustered:  cfg.Cluster != nil,
		DryRun:     cfg.DryRun,
		Node:       core.Node,
		State:      core.State,
		Table:      core.Table,
		Shield:     core.Shield,
		Attachment: core.Attachment,
		Ports:      core.Ports,
		History:    core.History,
		Evidence:   core.Evidence,
		Inputs:     core.Inputs,
		Cluster:    core.Cluster,
		Resolver:   core.Resolver,
		Lists:      core.DNSLists,
		MTARejects: core.MTARejects,
		Names:      core.DNSAllowlist,
		MXs:        core.OwnMXs,
		Preaccept:  core.Preaccept,
		Engine:     core.Engine,
		Probation:  core.Probation,
		Floods:     core.FloodControl,
		Reporter:   x.AbuseReporter,
		Page:       x.BlockedSenderPage,
		Networks:   networks,
		Accounts:   x.Accounts,
		Logins:     core.Logins,
		HashLogin:  core.hashLogin,
	})

	x.Server = &api.Server{
		Watchers:      watchers,
		Networks:      networks,
		Editor:        editor,
		ClusterAgent:  core.Cluster,
		ConfirmAgent:  core.Cluster,
		FeedAgent:     x.Feeds,
		StatusHandler: status,
		ListHandler: api.NewListHandler(api.ListOptions{
			Block:    cfg.Block,
			Table:    core.Table,
			History:  core.History,
			Shield:   core.Shield,
			Evidence: core.Evidence,
			Registry: core.AllowlistRegistry,
		}),
		Explainer: explainer,
		Switch: api.NewSwitch(api.SwitchOptions{
			Clustered:  cfg.Cluster != nil,
			Log:        core.Log,
			Warnings:   core.Warnings,
			State:      core.State,
			Table:      core.Table,
			Shield:     core.Shield,
			Attachment: core.Attachment,
		}),
		TopHandler: api.NewTopHandler(api.TopOptions{Warnings: core.Warnings, Table: core.Table, Shield: core.Shield}),
		DropHistory: api.NewDropHistory(api.HistoryOptions{
			Log:    core.Log,
			State:  core.State,
			Table:  core.Table,
			Shield: core.Shield,
			Driver: core.Driver,
		}),
		AccountHandler: api.NewAccountHandler(api.AccountOptions{
			Retention:     cfg.Privacy.Retention,
			HasUnlockHook: cfg.Hooks.Unlock != "",
			State:         core.State,
			Table:         core.Table,
			Pipeline:      core.Pipeline,
			Alerts:        x.Alerts,
			Monitor:       x.Accounts,
			Blocks:        explainer,
		}),
		ReportHandler: api.NewReportHandler(api.ReportOptions{
			MXs:        core.OwnMXs,
			Alerts:     x.Alerts,
			Status:     status,
			Reporter:   x.AbuseReporter,
			Reputation: x.Reputation,
			Inbox:      x.ComplaintInbox,
		}),
		PublicHandler: api.NewPublicHandler(api.PublicOptions{
			Block:      cfg.Block,
			DryRun:     cfg.DryRun,
			Log:        core.Log,
			State:      core.State,
			Table:      core.Table,
			Shield:     core.Shield,
			Attachment: core.Attachment,
			History:    core.History,
			Evidence:   core.Evidence,
			Submit:     core.Driver.Submit,
			Resolver:   core.Resolver,
			Lists:      core.DNSLists,
			MTARejects: core.MTARejects,
			MXs:        core.OwnMXs,
			Page:       x.BlockedSenderPage,
			Editor:     editor,
			Cluster:    core.Cluster,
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
