//! The configuration file of `--multi-prog`.

use crate::values;

/// The program and the arguments of each task, by rank.
pub fn task_programs(text: &str, tasks: u32) -> Result<Vec<Vec<String>>, String> {
    let mut programs = vec![Vec::new(); tasks as usize];
    for line in text.replace("\\\n", "").lines().map(str::trim) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let parts = line.split_once(char::is_whitespace);
        let (list, command) = parts.ok_or_else(|| format!("the line `{line}` has no program"))?;
        for (offset, rank) in ranks(list, tasks)?.into_iter().enumerate() {
            let program = &mut programs[rank as usize];
            if program.is_empty() {
                *program = words(command, rank, offset);
            } else if list != "*" {
                return Err(format!("task {rank} has two programs"));
            }
        }
    }
    match programs.iter().position(Vec::is_empty) {
        Some(rank) => Err(format!("task {rank} has no program; add a line for it, or for `*`")),
        None => Ok(programs),
    }
}

fn ranks(list: &str, tasks: u32) -> Result<Vec<u32>, String> {
    if list == "*" {
        return Ok((0..tasks).collect());
    }
    let mut ranks = Vec::new();
    for range in list.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let last = values::number(last)?;
        if last >= tasks {
            return Err(format!(
                "it names task {last}, and the step has {tasks} tasks; set --ntasks"
            ));
        }
        ranks.extend(values::number(first)?..=last);
    }
    Ok(ranks)
}

fn words(command: &str, rank: u32, offset: usize) -> Vec<String> {
    let mut words = Vec::new();
    let mut pending: Option<String> = None;
    let mut letters = command.chars().peekable();
    while let Some(letter) = letters.next() {
        if letter.is_whitespace() {
            words.extend(pending.take());
            continue;
        }
        let word = pending.get_or_insert_default();
        match letter {
            '\'' => word.extend(letters.by_ref().take_while(|next| *next != '\'')),
            '\\' => word.extend(letters.next()),
            '%' if letters.next_if_eq(&'t').is_some() => word.push_str(&rank.to_string()),
            '%' if letters.next_if_eq(&'o').is_some() => word.push_str(&offset.to_string()),
            _ => word.push(letter),
        }
    }
    words.extend(pending);
    words
}
