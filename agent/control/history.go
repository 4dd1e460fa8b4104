package control

import (
	"time"
)

// History is the response to GET /v1/history. Intervals in which no agent was running are omitted.
type History struct {
	Now   time.Time       `json:"now"`   // time of the response, by the agent's clock
	Day   []HistorySample `json:"day"`   // per-minute samples for the last day, oldest first
	Month []HistorySample `json:"month"` // hourly samples for the last 31 days
}

// HistorySample holds the statistics for one minute or hour. The last sample in a series is incomplete.
type HistorySample struct {
	Time   time.Time `json:"time"`        // start of the interval
	Drops  uint64    `json:"drops"`       // number of packets dropped in the interval
	Made   uint64    `json:"blocks_made"` // number of blocks that this agent created in the interval
	Blocks int       `json:"blocks"`      // active blocks at the end of the interval
}

func handleHistory(agent Agent, _ *request) (any, error) { return agent.History(), nil }
