package exposition_test

import (
	"testing"

	"github.com/quern-io/quern/internal/observe/exposition"
)

func TestPage(t *testing.T) {
	t.Parallel()
	const samples = `quern_index_query_seconds_bucket{kind="A",le="+Inf"} 1
quern_index_query_seconds_sum{kind="A"} 0.5
quern_index_query_seconds_count{kind="A"} 1
quern_store_commits_total 7
quern_index_query_seconds_bucket{kind="B",le="+Inf"} 2
go_gc_duration_seconds{quantile="0.5"} 0.1
go_gc_duration_seconds_count 3
go_cpu_count 2
# HELP orders
# TYPE orders counter
orders{shop="a b"} 4
`
	const want = `# HELP quern_index_query_seconds histogram of the time of the queries of an index
# TYPE quern_index_query_seconds histogram
quern_index_query_seconds_bucket{kind="A",le="+Inf"} 1
quern_index_query_seconds_sum{kind="A"} 0.5
quern_index_query_seconds_count{kind="A"} 1
quern_index_query_seconds_bucket{kind="B",le="+Inf"} 2
# HELP quern_store_commits_total embedded: group commits
# TYPE quern_store_commits_total counter
quern_store_commits_total 7
# HELP go_gc_duration_seconds a statistic of the Go runtime
# TYPE go_gc_duration_seconds summary
go_gc_duration_seconds{quantile="0.5"} 0.1
go_gc_duration_seconds_count 3
# HELP go_cpu_count a statistic of the Go runtime
# TYPE go_cpu_count gauge
go_cpu_count 2
# HELP orders a metric of the program
# TYPE orders counter
orders{shop="a b"} 4
`
	if got := string(exposition.Page(samples)); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}
