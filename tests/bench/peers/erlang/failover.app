{application, failover, [
    {vsn, "1"},
    {modules, [failover]},
    {registered, [failover]},
    {applications, [kernel, stdlib]},
    {mod, {failover, []}}
]}.
