%% erl -noshell -s memory main COUNT: how many bytes each of so many processes under one supervisor takes of the machine, three times.
-module(memory).
-behaviour(supervisor).
-export([main/1, init/1]).

main([Argument]) ->
    Count = list_to_integer(atom_to_list(Argument)),
    {ok, Supervisor} = supervisor:start_link(?MODULE, []),
    garbage_collect(),
    timer:sleep(200),
    [io:format("~b~n", [added(Supervisor, Count) div Count]) || _ <- lists:seq(1, 3)],
    halt(0).

init([]) ->
    Child = #{id => idle, start => {idle, start_link, []}},
    {ok, {#{strategy => simple_one_for_one, intensity => 10, period => 1}, [Child]}}.

added(Supervisor, Count) ->
    Before = resident(),
    [{ok, _} = supervisor:start_child(Supervisor, []) || _ <- lists:seq(1, Count)],
    timer:sleep(200),
    garbage_collect(Supervisor),
    resident() - Before.

resident() ->
    {ok, Pages} = file:read_file("/proc/self/statm"),
    [_Size, Resident | _] = string:split(Pages, " ", all),
    binary_to_integer(Resident) * 4096.
