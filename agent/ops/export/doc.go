// Package export serves data to other programs: the block table as a DNSBL (dnsbl_publisher.go) and the Prometheus
// metrics (metrics_server.go, collector.go). If a port cannot be opened, blocking continues and the status shows a
// warning.
package export
