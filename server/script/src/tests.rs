use std::cell::Cell;

use super::*;

const LIMITS: Limits = Limits {
    steps: 1_000_000,
    memory_bytes: 8 << 20,
    reply_bytes: 1 << 20,
    cpu_micros: 100,
    clock: None,
};

/// The only command replies with its argument as it is.
fn run_in(sandbox: &Sandbox, source: &str, limits: Limits) -> Result<String, Stop> {
    let host = Box::new(|words: &[Vec<u8>]| words.get(1).cloned().ok_or("no reply".to_owned()));
    let script = Script { source: source.as_bytes(), ..Script::default() };
    sandbox
        .run_script(&script, limits, host)
        .reply
        .map(|it| String::from_utf8_lossy(&it).into_owned())
}

/// Another script has used the interpreter before.
fn run_with(source: &str, limits: Limits) -> Result<String, Stop> {
    let sandbox = Sandbox::default();
    run_in(&sandbox, "return redis.call('x', '+OK\\r\\n')", LIMITS).unwrap();
    assert!(sandbox.spare.borrow().is_some());
    run_in(&sandbox, source, limits)
}

fn run(source: &str) -> Result<String, Stop> {
    run_with(source, LIMITS)
}

#[test]
fn replies_of_commands_come_back_as_they_were() {
    for reply in ["+OK\r\n", ":-7\r\n", "-BAD x\r\n", "*3\r\n$-1\r\n*0\r\n$2\r\n\r\n\r\n"] {
        assert_eq!(run(&format!("return redis.pcall('x', {reply:?})")).unwrap(), reply);
    }
    let raised = run("\nreturn redis.call('x', '-BAD x')");
    assert_eq!(raised.unwrap(), "-BAD x script: on @user_script:2.\r\n");
}

#[test]
fn script_leaves_nothing_in_any_table_for_the_next_one() {
    let sandbox = Sandbox::default();
    let names = ["_G", "KEYS", "ARGV", "redis", "server", "string", "math", "table"];
    let indirect = ["getmetatable(redis)", "(''):len() and getmetatable('').__index"];
    for table in names.into_iter().chain(indirect) {
        let source =
            format!("local t = {table} local old = rawget(t, 'x') rawset(t, 'x', 1) return old");
        for _ in 0..2 {
            assert_eq!(run_in(&sandbox, &source, LIMITS).unwrap(), "$-1\r\n", "{table}");
        }
    }
}

#[test]
fn script_that_ran_before_is_not_compiled_again() {
    let sandbox = Sandbox::default();
    let branches =
        String::from_iter((0..100).map(|it| format!("if ARGV[1] == 'a{it}' then return 1 end ")));
    let source = branches + "return ('%d'):format(math.floor(#table.concat({1, 2})))";
    let script = Script { source: source.as_bytes(), ..Script::default() };
    let bytes = Vec::from_iter((0..1000).map(|_| {
        let outcome = sandbox.run_script(&script, LIMITS, Box::new(|_| Ok(Vec::new())));
        assert_eq!(outcome.reply.unwrap(), b"$1\r\n2\r\n");
        outcome.memory_bytes
    }));
    assert!(bytes[1..].iter().all(|later| *later < bytes[0] / 3), "{bytes:?}");
    assert!(bytes.iter().sum::<usize>() > 2 * MAX_REUSED_BYTES);
}

#[test]
fn script_leaves_no_function_or_setting_for_the_next_one() {
    let probe = "return {('a'):upper(), string.rep('b', 2), math.floor(2.5), math.random(1e9), \
        redis.sha1hex(''), redis.LOG_WARNING, table.getn({1}), type(pcall(error)), gcinfo() < 99}";
    let expected = run_in(&Sandbox::default(), probe, LIMITS).unwrap();
    assert!(expected.starts_with("*9"), "{expected}");
    let sandbox = Sandbox::default();
    for change in [
        "string.upper, string.rep, math.floor, table.getn = nil",
        "local _ = string getmetatable('').__index = {upper = type}",
        "local _ = ('').len getmetatable('').__index.upper = type",
        "redis.sha1hex = type getmetatable(redis).__index = type",
        "rawset(_G, 'pcall', 1) rawset(_G, 'type', 1)",
        "math.randomseed(7) math.random()",
        "local _ = ('a'):rep(2e5)",
    ] {
        assert_eq!(run_in(&sandbox, change, LIMITS).unwrap(), "$-1\r\n", "{change}");
        assert!(sandbox.spare.borrow().is_some());
        assert_eq!(run_in(&sandbox, probe, LIMITS).unwrap(), expected, "{change}");
    }
}

#[test]
fn count_of_memory_tells_nothing_about_earlier_scripts() {
    let sandbox = Sandbox::default();
    let probe = "local _ = ('secret'):rep(1000) return {collectgarbage('count'), gcinfo()}";
    let [first, second] = [(); 2].map(|()| run_in(&sandbox, probe, LIMITS).unwrap());
    assert!(first.starts_with("*2") && first == second, "{first} {second}");
}

#[test]
fn compiled_scripts_are_bounded() {
    let sandbox = Sandbox::default();
    for number in 0..2000 {
        let source = format!("local _ = '{number:0>999}' return {number}");
        assert_eq!(run_in(&sandbox, &source, LIMITS).unwrap(), format!(":{number}\r\n"));
        assert!(sandbox.spare.borrow().iter().all(|it| it.lua.used_memory() <= MAX_REUSED_BYTES));
    }
}

#[test]
fn garbage_of_earlier_scripts_is_bounded_and_takes_nothing_from_the_limit() {
    let sandbox = Sandbox::default();
    let limits = Limits { memory_bytes: 32 << 10, ..LIMITS };
    for _ in 0..200 {
        let reply = run_in(&sandbox, "for _ = 1, 200 do local _ = {} end return 1", limits);
        assert_eq!(reply.unwrap(), ":1\r\n");
        assert!(sandbox.spare.borrow().iter().all(|it| it.lua.used_memory() <= MAX_REUSED_BYTES));
    }
    assert_eq!(run_in(&sandbox, "for _ = 1, 999 do local _ = {} end", limits), Err(Stop::Memory));
}

#[test]
fn limits_end_a_script_that_tries_to_catch_them() {
    let sparse = "local t = {1, 2, 3, 4, ".to_owned()
        + &String::from_iter((0..28).map(|it| format!("[{}] = 1, ", 5 << it)));
    for (body, stop) in [
        ("while true do end", Stop::Steps),
        ("local function f() return f() end f()", Stop::Steps),
        ("local function f() f() end f()", Stop::Depth),
        ("local function f() pcall(f) end f()", Stop::Depth),
        ("local function f() ('a'):gsub('.', f) end f()", Stop::Depth),
        ("local t = setmetatable({}, {__tostring = tostring}) tostring(t)", Stop::Depth),
        ("local s = 'a' while true do s = s .. s end", Stop::Memory),
        ("local t = {} while true do t = {t, t, t, t} end", Stop::Memory),
        ("string.rep('ab', 2^62)", Stop::Memory),
        ("local s = ('a'):rep(1e5) s:gsub('', s)", Stop::Memory),
        ("local s = ('a'):rep(3e6) redis.call(s, s, s)", Stop::Memory),
        ("string.find(('a'):rep(99), ('a*'):rep(20) .. 'b')", Stop::Steps),
        ("for _ in ('a'):rep(99):gmatch(('.-'):rep(20) .. 'b') do end", Stop::Steps),
        ("string.match(('('):rep(1e5), '%b()')", Stop::Steps),
        ("string.match('a', ('a?'):rep(9999))", Stop::Depth),
        ("table.insert({}, -2^31, 1)", Stop::Steps),
        ("table.insert({}, 2^31, 1)", Stop::Steps),
        (&format!("{sparse}}} table.remove(t, 1)"), Stop::Steps),
        (&format!("{sparse}}} table.sort(t, rawequal)"), Stop::Steps),
        (&format!("{sparse}}} table.foreachi(t, redis.log)"), Stop::Steps),
        ("local s = ('a'):rep(3e6) table.concat({s, s, s})", Stop::Memory),
        ("local s = ('a'):rep(3e6) string.format('%s%s%q', s, s, s)", Stop::Memory),
        ("unpack({}, -2^31, 2^31 - 1)", Stop::Steps),
        ("redis.pcall('x')", Stop::Refused("no reply".to_owned())),
    ] {
        for frame in ["@", "pcall(function() @ end)", "xpcall(function() @ end, type)"] {
            let source = frame.replace('@', body);
            assert_eq!(run(&source), Err(stop.clone()), "{source}");
        }
    }
}

#[test]
fn reply_is_bounded() {
    assert_eq!(run("local t = {} t[1] = t return t"), Err(Stop::Depth));
    assert_eq!(run("local t = {} for _ = 1, 60 do t = {t, t} end return t"), Err(Stop::Steps));
    assert_eq!(run("local s = ('a'):rep(1e6) return {s, s}"), Err(Stop::Reply));
    assert_eq!(run("error(('a'):rep(2e6), 0)"), Err(Stop::Reply));
}

#[test]
fn few_instructions_on_large_strings_end_by_the_clock() {
    thread_local!(static READINGS: Cell<u64> = const { Cell::new(0) });
    let limits = Limits { clock: Some(|| READINGS.replace(READINGS.get() + 1)), ..LIMITS };
    let source = "local s = ('a'):rep(@) for _ = 1, 1000 do local _ = s .. s end";
    assert!(run_with(&source.replace('@', "9"), limits).is_ok());
    assert_eq!(run_with(&source.replace('@', "1e6"), limits), Err(Stop::Time));
}

/// Every allocation fails once, among them those of the libraries and of the handling of errors.
#[test]
fn lack_of_memory_at_any_point_is_a_stop() {
    let source = "local _, e = pcall(redis.call, 'x', '-E e') local t = {math.floor(1.5)}
        pcall(function() for w in e:gmatch('%a') do table.insert(t, (w:gsub('e', 'f'))) end end)
        error(table.concat({unpack(t)}), 0)";
    let mut results =
        (1..).step_by(24).map(|it| run_with(source, Limits { memory_bytes: it, ..LIMITS }));
    let first = results.find(|result| *result != Err(Stop::Memory)).unwrap();
    assert_eq!(first.unwrap(), "-ERR 1Ef script: on @user_script:3.\r\n");
}

#[test]
fn call_with_many_values_works_or_stops_the_script() {
    for call in ["redis.call(@)", "assert(@)", "string.format('%s', @)"] {
        for frame in ["return (#)", "return (select(2, pcall(function() return (#) end)))"] {
            for count in [3900, 7900, 7901].into_iter().chain(7975..8002) {
                let call = frame.replace('#', &call.replace('@', "unpack(t)"));
                let list = format!("local t = {{}} for i = 1, {count} do t[i] = ':1\\r\\n' end");
                match run(&format!("{list} {call}")) {
                    Ok(reply) => assert!(!reply.contains("ERR") && reply.len() < 12, "{reply}"),
                    Err(stop) => {
                        // `assert` needs room for its arguments and for as many results.
                        let limit = if call.contains("assert") { 3900 } else { 7900 };
                        assert!(stop == Stop::Values && count > limit, "{call} {count}");
                    }
                }
            }
        }
    }
}

#[test]
fn what_valkey_has_works_or_stops_the_script() {
    for works in [
        "redis.set_repl(redis.REPL_ALL) == nil",
        "redis.REPL_NONE + redis.REPL_AOF + redis.REPL_SLAVE + redis.REPL_REPLICA == 5",
        "redis.REDIS_VERSION_NUM >= 0x70000 and server.VALKEY_VERSION_NUM >= 0x70000",
        "#(redis.REDIS_VERSION .. redis.VALKEY_VERSION .. redis.SERVER_NAME) > 0",
        "redis.breakpoint() == false and redis.debug(1) == nil",
        "redis.sha1hex(false) == redis.sha1hex('')",
        "collectgarbage() == 0 and collectgarbage('count') > 0 and gcinfo() > 0",
        "table.foreach({a = 1}, function(k, v) return k .. v end) == 'a1'",
        "table.foreachi({4, 5}, function(i, v) if v == 5 then return i end end) == 2",
        "string.gfind('ab', '.')() == 'a'",
    ] {
        assert_eq!(run(&format!("return {works}")).unwrap(), ":1\r\n", "{works}");
    }
    for missing in [
        "redis.set_repl(redis.REPL_NONE)",
        "redis.acl_check_cmd('get', 'k')",
        "loadstring('')",
        "load(type)",
        "getfenv()",
        "setfenv(1, {})",
        "newproxy()",
        "string.dump(type)",
    ] {
        let result = run(&format!("pcall(function() {missing} end)"));
        assert!(matches!(result, Err(Stop::Refused(_))), "{missing}: {result:?}");
    }
}

#[test]
fn own_error_with_the_words_of_a_limit_is_no_stop() {
    for words in ["stack overflow", "not enough memory", "error in error handling"] {
        for raise in [
            "error('@')",
            "error('@', 0)",
            "assert(false, '@')",
            "redis.call('x', '-ERR @')",
            "string.gsub('a', '.', function() error('@') end)",
        ] {
            let raise = raise.replace('@', words);
            let failed = run(&raise).unwrap();
            assert!(failed.starts_with("-ERR") && failed.contains(words), "{raise}: {failed}");
            let caught = run(&format!("return select(2, pcall(function() {raise} end))")).unwrap();
            assert!(caught.starts_with('$') && caught.contains(words), "{raise}: {caught}");
        }
    }
}

/// Each reading of the clock takes 1 µs, so the limit allows 100 of them.
#[test]
fn similar_arguments_end_by_the_clock_before_the_script_starts() {
    thread_local!(static READINGS: Cell<u64> = const { Cell::new(0) });
    let limits = Limits { clock: Some(|| READINGS.replace(READINGS.get() + 1)), ..LIMITS };
    for (count, bytes) in [(60_000, 32), (10_000, 300), (200, 20_000)] {
        let records = Vec::from_iter((0..count).map(|it| format!("{it:<bytes$}")));
        let arguments = &Vec::from_iter(records.iter().map(String::as_bytes));
        let script = Script { source: b"return #ARGV", arguments, ..Script::default() };
        let outcome = Sandbox::default().run_script(&script, limits, Box::new(|_| Ok(Vec::new())));
        assert_eq!(outcome.reply, Err(Stop::Time), "{count}");
        assert!(outcome.memory_bytes < count * bytes * 3 / 4 + 16 * count, "{outcome:?}");
    }
}

/// Pieces that stay in the interpreter would each be compared with all similar ones.
#[test]
fn long_string_is_built_without_pieces() {
    let build = "local t = {} for i = 1, 1000 do t[i] = i .. ('a'):rep(999) end";
    let limits = Limits { memory_bytes: 64 << 20, ..LIMITS };
    let measure = |rest: &str| {
        let source = format!("{build} {rest}");
        let script = Script { source: source.as_bytes(), ..Script::default() };
        let outcome = Sandbox::default().run_script(&script, limits, Box::new(|_| Ok(Vec::new())));
        assert_eq!(outcome.reply.unwrap(), b"$-1\r\n");
        outcome.memory_bytes
    };
    let join = "local s = table.concat(t)";
    assert!(measure(join) < measure("") + 1_100_000);
    for call in ["s:upper()", "s:lower()", "s:reverse()", "s:format()", "('%q'):format(s)"] {
        assert!(measure(&format!("{join} local r = {call}")) < measure(join) + 1_100_000, "{call}");
    }
}

#[test]
fn replaced_functions_return_and_raise_what_those_of_lua_do() {
    for call in [
        "string.format('%5.2f|%-4s|%%|%x|%c|%.2s|%g', 1.256, 'a', 255, 65, 'abc', 1e20, 'more')",
        "string.format('%q %q %5q', 'a\\0\\r\\n\"\\\\b', 1.5, '')",
        "string.format('%d %d', 1, 'x')",
        "string.format('%s %s', 1)",
        "string.format('%q', {})",
        "string.format('%y', 1)",
        "string.format('%100d', 1)",
        "string.format(12) .. ('aB1'):upper() .. ('aB1'):lower() .. ('aB1'):reverse()",
        "table.concat({1, 'a', 2.5}, ', ') .. table.concat({}) .. table.concat({1, 2, 3}, 0, 2)",
        "table.concat({1, 2}, '', 1, 3)",
        "table.concat({1, {}})",
        "select('#', assert(1, nil, 3)) .. assert('a')",
        "assert(nil)",
        "assert(false, 12)",
        "assert(false, {})",
        "assert()",
        "error('a')",
        "error(12)",
        "error('a', 0)",
        "(function() error('a', 2) end)()",
        "(function() return error('a') end)()",
        "select(2, pcall(error, {1}))[1]",
        "error()",
    ] {
        let source =
            format!("return tostring((select(2, pcall(function()\nreturn ({call}) end))))");
        let expected: String = Lua::new().load(&source).set_name(CHUNK_NAME).eval().unwrap();
        let reply = run(&source).unwrap();
        assert_eq!(reply, format!("${}\r\n{expected}\r\n", expected.len()), "{call}");
    }
}

#[test]
fn script_reaches_nothing_outside_and_leaves_nothing() {
    for name in "io debug package require module loadfile dofile print".split(' ') {
        assert!(run(&format!("return {name}")).unwrap().contains("nonexistent global"), "{name}");
    }
    assert!(matches!(run("return os.clock()"), Err(Stop::Refused(_))));
    assert!(matches!(run("return ('').dump(type)"), Err(Stop::Refused(_))));
    assert!(run("\x1bLuaQ").unwrap().contains("binary chunk"));
    let count = "rawset(_G, 'n', (rawget(_G, 'n') or 0) + 1) return {n, math.random(1e9)}";
    assert_eq!(run(count), run(count));
}

/// The same text runs here and with the interpreter's own library.
#[test]
fn patterns_match_as_those_of_lua() {
    let source = "local seed, out = @, {}
        local function draw(list, max)
            local text = ''
            seed = seed * 16807 % 2147483647
            for _ = 1, seed % (max + 1) do
                seed = seed * 16807 % 2147483647
                text = text .. list[seed % #list + 1]
            end
            return text
        end
        local function note(...)
            for at = 1, select('#', ...) do out[#out + 1] = tostring((select(at, ...))) end
        end
        for _ = 1, 100 do
            local text = draw({'a', 'b', 'A', '1', ' ', '(', ')', '-', ']', '^', '\\0'}, 9)
            local pattern = draw({'a', 'b', '.', '%a', '%D', '%s', '%p', '%z', '[a-b1]', '[^%l ]', '[]a]',
                '[a-]', '*', '+', '-', '?', '.-', '^', '$', '()', '(.)%1', '(a*(.?))', '%b()', '%baa',
                '%f[%w]', '%('}, 4)
            note('\\n', text, pattern, text:find(pattern, seed % 23 - 11))
            note(text:find(pattern, 1, true), text:rep(seed % 4 - 1), text:match(pattern))
            note(text:gsub(pattern, '<%1%%%0>'))
            note(text:gsub(pattern, {a = 1.5, b = false}, seed % 3))
            note(text:gsub(pattern, note))
            for first, second in text:gmatch(pattern) do note(first, second) end
        end
        return table.concat(out, ',')";
    for seed in 1..=100 {
        let source = source.replace('@', &(seed * 7919).to_string());
        let expected: String = Lua::new().load(&source).eval().unwrap();
        let reply = run(&source).unwrap();
        let own = reply.split_once("\r\n").unwrap().1;
        own.lines().zip(expected.lines()).for_each(|(own, expected)| assert_eq!(own, expected));
        assert_eq!(own.len(), expected.len() + 2, "{reply}");
    }
}
