"""Sends every command that a server lists through the proxy, and compares the master with a standby and with an export.

An *episode* fills three keys of its own, and then sends a few random *steps* on them. A step sends its calls in one *way*:
directly, in MULTI or in a script. A *round* has episodes for each command and way. All its episodes advance together, and the
standby is compared after each step, so a difference names the step that caused it. The round ends with an export.

Some episodes name their keys and values like options, and some calls give an option twice. Every difference fails the test.
A *known form* is a call that a server replicates wrongly. Each has an example, which must differ without the proxy, and must not with it.

| module        | job                                                             |
|---------------|-----------------------------------------------------------------|
| `main`        | Runs the rounds and the examples, and reports                   |
| `known_forms` | Lists the forms that servers replicate wrongly                  |
| `manual`      | Checks that the manual names each known form                    |
| `examples`    | Runs the example of each known form                             |
| `search`      | Runs a round                                                    |
| `episodes`    | Chooses an episode's data and steps                             |
| `crashes`     | Lists the calls that crash a stock master                       |
| `grammar`     | Reads the server's commands, and builds calls from their syntax |
| `values`      | Chooses the value of an argument                                |
| `steps`       | Defines steps, and sends them                                   |
| `compare`     | Compares two datasets. `state.lua` reads them                   |
| `cluster`     | Gets processes, exports and digests from same_as_master.rs      |
| `resp`        | Talks to a server                                               |
"""
