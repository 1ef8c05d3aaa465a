%% A distributed application that does nothing but to run on one node: where it starts, it says when, in nanoseconds since 1970.
-module(failover).
-behaviour(application).
-behaviour(supervisor).
-export([start/2, stop/1, init/1]).

start(_Type, _Arguments) ->
    Line = io_lib:format("~s ~b~n", [node(), erlang:system_time(nanosecond)]),
    ok = file:write_file(os:getenv("STARTS"), Line, [append]),
    supervisor:start_link({local, ?MODULE}, ?MODULE, []).

stop(_State) -> ok.

init([]) -> {ok, {#{}, []}}.
