//! Runs models of well-known GPU tests, based on their sources and documentation, on planted
//! faults. They miss faults that the shipped kernels find.
//!
//! * DCGM 4.6.0, plugin `memory`: five constants are written everywhere and read back.
//! * DCGM 4.6.0, plugin `memtest` with its defaults: test 7 repeats one random block of 1 MiB,
//!   test 10 one pattern of 64 bits.
//! * gpu-burn (3ead140): results are compared with the first, and differ from 0.001 on.

use crate::control::Gpu;
use crate::device::Device;
use crate::fault::{Fault, UnitKind};
use crate::kernel_tests;

const MIB: u64 = 1 << 20;

fn device(faults: Vec<Fault>) -> Device {
    Device::new(0, Gpu { memory_kib: 4 << 10, sms: 4, faults, ..Gpu::default() })
}

/// Writes all memory, reads it back, and counts the mismatches.
fn write_and_read(device: &mut Device, word: impl Fn(u64) -> u32) -> usize {
    let words = device.gpu.bytes() / 4;
    let memory = device.memory();
    for at in 0..words {
        memory.write(&[], 0, memory.base + at * 4, &[word(at)]).unwrap();
    }
    let wrong = (0..words).filter(|at| {
        let mut got = [0];
        memory.read(&[], 0, memory.base + at * 4, &mut got).unwrap();
        got[0] != word(*at)
    });
    wrong.count()
}

fn dcgm_memory(device: &mut Device) -> usize {
    let constants = [0x00_u32, 0xaa, 0x55, 0xff, 0x00].map(|byte| byte * 0x0101_0101);
    constants.into_iter().map(|constant| write_and_read(device, |_| constant)).sum()
}

fn dcgm_memtest(device: &mut Device) -> usize {
    let block = write_and_read(device, |at| {
        let x = at % (MIB / 4);
        u32::try_from(((x * 0x9e37_79b9) ^ (x >> 3)) & 0xffff_ffff).unwrap()
    });
    block + write_and_read(device, |at| if at % 2 == 0 { 0x1234_5678 } else { 0x9abc_def0 })
}

/// The rule by which gpu-burn counts an error.
fn gpu_burn_counts(first: f32, result: f32) -> bool {
    (first - result).abs() > 0.001
}

#[test]
fn the_other_tools_find_a_stuck_bit() {
    let stuck = Fault::StuckBit { address: 4_096, bit: 1, one: true };
    assert!(dcgm_memory(&mut device(vec![stuck.clone()])) > 0);
    assert!(dcgm_memtest(&mut device(vec![stuck])) > 0);
}

#[test]
fn only_the_shipped_kernels_find_an_address_alias() {
    // 128 KiB that are the same as 128 KiB one or two MiB further.
    for away in [1, 2] {
        let fault = Fault::Alias { address: MIB, to: MIB + away * MIB, bytes: MIB / 8 };
        assert_eq!(dcgm_memory(&mut device(vec![fault.clone()])), 0);
        assert_eq!(dcgm_memtest(&mut device(vec![fault.clone()])), 0);
        let found = kernel_tests::pass(&mut device(vec![fault]), "address", 9, 0);
        assert!(!found.is_empty());
    }
}

#[test]
fn only_the_shipped_kernels_find_low_bits_and_nan() {
    for bit in 0..=12 {
        let right = 1.5_f32;
        let wrong = f32::from_bits(right.to_bits() ^ 1 << bit);
        assert!(!gpu_burn_counts(right, wrong), "bit {bit}");
        let fault = Fault::FlakySm { sm: 1, unit: UnitKind::Tensor, bit, every: 20, seed: 3 };
        assert_eq!(kernel_tests::wrong_sms(fault, "tensor_bf16"), [1], "bit {bit}");
    }
    assert!(gpu_burn_counts(1.5, 2.5));
    assert!(!gpu_burn_counts(1.5, f32::NAN), "what is no number is never counted");
}
