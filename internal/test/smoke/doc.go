// Package smoke runs everything that a user can type, with the real binary and outside the checkout.
// Its tests have the build tag smoke, and need no services but Consul and PostgreSQL.
//
// TestScenarios runs the files in testdata, and records what has succeeded. It then fails for each command,
// flag, RPC and HTTP route that the record lacks. A flag that several commands share through one struct
// counts once. So a new command, flag or route needs a step in a scenario.
//
// # Scenarios
//
// A scenario runs in an empty directory. Each step is a line, followed by its expected output, which is
// indented by a tab. Lines that start with # are comments.
//
//	$ LINE                       runs a line of bash, whose variables and directory last for the scenario
//	start NAME COMMAND           starts a command, which writes its output to NAME.log
//	node NAME COMMAND            starts a node with the data directory NAME, and waits until it serves
//	stop NAME                    sends SIGTERM, and waits for the exit
//	consul NAME, postgres NAME   starts a service, and sets $NAME to its address
//	promote NAME                 restarts a PostgreSQL server as after a failover
//	port NAME                    sets $NAME to an unused address
//	unzip FILE MEMBER            prints a file of a ZIP archive
//	rpc SERVICE/METHOD JSON      calls a method over $transport, which is grpc or http, and prints its first reply
//	GET URL [HEADER...]          prints the status and the body of the response; of an event stream, only the first event
//	POST URL BODY [HEADER...]    is like GET
//	until STEP                   repeats a step until it has the expected output
//
// All arguments are expanded by bash. Commands, RPCs and URLs without a host go to the node that was started
// last, whose addresses are in $QUERN_ADDR and $http. The command shop is a user's program; see shop_test.go.
//
// The output of a command consists of its standard output, its standard error with "! " before each line, and
// a line such as "exit 1" if it has failed. In the expected output, a space stands for any number of spaces
// and tabs, … for any text within a line, and a line with only … for any number of lines. «name» stands for a
// word, and assigns it to $name.
package smoke
